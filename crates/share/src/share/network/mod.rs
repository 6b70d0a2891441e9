//! Connects the members of a group, whichever of two can dial the other.
//!
//! A peer dials every address of the other. If that fails or takes long, it lists a call in the
//! engine, and the other dials back. Either way, the peer that wanted the connection speaks first.

mod calls;
mod card;
mod presence;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::pin;
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::sync::Mutex;
use althing_swarm::{Digest, Message, SILENCE_MAX};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use self::calls::DialBackRequests;
use self::card::PeerCard;
pub(super) use self::presence::{Admission, Presence};
use super::Share;
use super::address::{self, Addresses};
use super::link::{Link, TlsIdentity};
use super::tracker::peer_id;

/// How long a peer dials before it also calls. A firewall often drops packets without a word.
const DIAL_HEAD_START: Duration = Duration::from_secs(1);

/// One peer's means to connect. They work while its [`Presence`] runs.
pub(super) struct Network {
    pub(super) identity: TlsIdentity,
    /// The most promising `HOST:PORT` of this peer.
    pub(super) address: String,
    /// The payloads of the members, oldest first. Each poll of the engine notifies, also a failed
    /// one.
    pub(super) members: watch::Sender<Vec<Vec<u8>>>,
    addresses: Addresses,
    calls: Mutex<DialBackRequests>,
    answered: Notify,
}

impl Network {
    pub(super) async fn bind(share: &Share) -> Result<(Self, TcpListener), Error> {
        let (listener, addresses) = address::bind(share).await?;
        let network = Self {
            identity: TlsIdentity::new(),
            address: addresses.list().swap_remove(0),
            members: watch::Sender::default(),
            addresses,
            calls: Mutex::default(),
            answered: Notify::new(),
        };
        Ok((network, listener))
    }

    /// Returns a link to a peer, dialled by either side. A refusal fails at once, because that peer
    /// is most likely dead. The call stays listed, and a later attempt takes its answer.
    pub(super) async fn connect(
        &self,
        address: &str,
        fingerprint: Digest,
        secret: &[u8; 32],
    ) -> io::Result<Link> {
        let peer = peer_id(&fingerprint);
        let is_answering = self.calls.lock().is_answering(peer);

        let mut dial = pin!(async {
            let mut link =
                Link::dial(&self.addresses_of(address, fingerprint), fingerprint).await?;
            link.send(&Message::Hello(*secret)).await?;
            self.calls.lock().forget(peer);
            io::Result::Ok(link)
        });

        let dial_and_call = async {
            let answer_timeout = sleep(SILENCE_MAX);
            let lead = if is_answering { Duration::ZERO } else { DIAL_HEAD_START };
            let early = timeout(lead, &mut dial).await;
            if !matches!(early, Ok(Ok(_))) {
                self.calls.lock().request_dial_back(peer);
            }
            let dialled = if let Ok(dialled) = early { dialled } else { dial.await };
            if dialled.is_err() && is_answering {
                answer_timeout.await;
                self.calls.lock().forget(peer);
            }
            dialled
        };

        tokio::select! {
            biased;
            link = self.answer_of(peer) => Ok(link),
            dialled = dial_and_call => dialled,
        }
    }

    /// Returns the members that `parse` knows, as of the last poll.
    pub(super) fn listed<T>(&self, parse: impl Fn(&[u8]) -> Option<T>) -> Vec<T> {
        self.members.borrow().iter().filter_map(|payload| parse(payload)).collect()
    }

    fn addresses_of(&self, address: &str, fingerprint: Digest) -> Vec<String> {
        let card =
            self.listed(PeerCard::parse).into_iter().rfind(|card| card.fingerprint == fingerprint);
        card.map_or_else(|| vec![address.to_owned()], |card| card.addresses)
    }

    async fn answer_of(&self, peer: u64) -> Link {
        loop {
            let answered = self.answered.notified();
            if let Some(link) = self.calls.lock().take_answer(peer) {
                return link;
            }
            answered.await;
        }
    }
}
