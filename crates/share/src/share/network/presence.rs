//! Keeps a peer reachable: it accepts connections, lists its card, and answers calls.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use althing_client::{Group, logging};
use althing_swarm::{Digest, Message, refresh_interval};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::Network;
use super::card::PeerCard;
use crate::share::Share;
use crate::share::files::digest;
use crate::share::frame::Frame;
use crate::share::link::{Link, unexpected_message, with_timeout};
use crate::share::listing::GroupMembership;
use crate::share::tracker::peer_id;

/// Maximum number of connections that are being set up, in each direction.
const CONCURRENT_HANDSHAKES_MAX: usize = 128;
/// The pause after the listener has failed, as without file descriptors.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The pause before a caller that was not reached is dialled again.
const REDIAL_PAUSE: Duration = Duration::from_secs(2);

/// A peer's part in one group.
pub(in crate::share) struct Presence<'a> {
    pub(in crate::share) network: &'a Network,
    pub(in crate::share) share: &'a Share,
    pub(in crate::share) group: Group,
    /// What this peer says when it has dialled.
    pub(in crate::share) secret: [u8; 32],
    pub(in crate::share) admission: Admission,
    /// Takes the connections that others have wanted. Without it, they are closed.
    pub(in crate::share) incoming: Option<mpsc::Sender<Link>>,
}

/// What the side that has dialled must know.
pub(in crate::share) enum Admission {
    SameSecret,
    /// A secret whose digest this function finds in the payload of a member.
    ListedSecret(fn(&[u8]) -> Option<Digest>),
}

impl Presence<'_> {
    pub(in crate::share) async fn run(&self, listener: &TcpListener) -> Infallible {
        tokio::select! {
            never = self.accept_connections(listener) => never,
            never = self.publish_card_and_poll() => never,
            never = self.answer_dial_back_requests() => never,
        }
    }

    async fn accept_connections(&self, listener: &TcpListener) -> Infallible {
        let mut greetings = FuturesUnordered::new();
        loop {
            let has_room = greetings.len() < CONCURRENT_HANDSHAKES_MAX;
            tokio::select! {
                accepted = listener.accept(), if has_room => match accepted {
                    Ok((socket, _)) => greetings.push(with_timeout(self.handshake(socket))),
                    Err(_) => sleep(ACCEPT_ERROR_PAUSE).await,
                },
                Some(greeted) = greetings.next() => if let Err(error) = greeted {
                    logging::debug!(%error, "a connection is not admitted");
                },
            }
        }
    }

    async fn handshake(&self, socket: TcpStream) -> io::Result<()> {
        let mut link = self.network.identity.accept(socket).await?;

        let (call, hello) = match link.receive_frame().await? {
            Frame::CallBack(call) => (Some(call), link.receive_frame().await?),
            hello => (None, hello),
        };
        let Frame::Transfer(Message::Hello(secret)) = hello else {
            return Err(unexpected_message());
        };
        // The time that a comparison of digests takes says nothing of the secret.
        if !self.accepts_proof(digest(&secret)).await {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let Some(call) = call else { return self.forward_incoming_link(link).await };
        self.network.calls.lock().store_answer(call, link);
        self.network.answered.notify_waiters();
        Ok(())
    }

    async fn accepts_proof(&self, proof: Digest) -> bool {
        let Admission::ListedSecret(parse) = self.admission else {
            return proof == digest(&self.secret);
        };
        // The other side can have joined since the last poll.
        let mut members = self.network.members.subscribe();
        members.wait_for(|all| all.iter().any(|member| parse(member) == Some(proof))).await.is_ok()
    }

    async fn forward_incoming_link(&self, link: Link) -> io::Result<()> {
        let incoming = self.incoming.as_ref().ok_or_else(unexpected_message)?;
        incoming.send(link).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// While the engine fails, the known members stay.
    async fn publish_card_and_poll(&self) -> Infallible {
        let Network { identity, members, addresses, calls, .. } = self.network;
        let mut listing = GroupMembership::new(self.share, self.group.clone());
        let mut is_failing = false;
        loop {
            let calls = calls.lock().unanswered();
            let card =
                PeerCard { fingerprint: identity.fingerprint, addresses: addresses.list(), calls };
            let listed = listing.set_payload(card.payload()).await;
            let found = self.group.members().await;

            let error = found.as_ref().err().or_else(|| listed.as_ref().err());
            if let Some(error) = error.filter(|_| !is_failing) {
                logging::warn!("cannot read the peers of `{}`: {error}", self.share.name);
            }
            is_failing = error.is_some();

            members.send_modify(|members| {
                if let Ok(found) = found {
                    *members = found.into_iter().map(|member| member.payload).collect();
                }
            });

            let interval = refresh_interval(members.borrow().len());
            sleep(interval.mul_f64(rand::random_range(0.75..1.25))).await;
        }
    }

    async fn answer_dial_back_requests(&self) -> Infallible {
        let own = peer_id(&self.network.identity.fingerprint);
        let mut polls = self.network.members.subscribe();
        let mut taken = BTreeSet::new();
        let mut dialling = FuturesUnordered::new();
        loop {
            tokio::select! {
                _ = polls.changed() => {}
                Some(answered) = dialling.next() => {
                    if let Err(call) = answered {
                        taken.remove(&call);
                    }
                    continue;
                }
            }

            let mut listed = BTreeSet::new();
            for PeerCard { fingerprint, addresses, calls } in self.network.listed(PeerCard::parse) {
                for (_, call) in calls.into_iter().filter(|(peer, _)| *peer == own) {
                    listed.insert(call);
                    if dialling.len() < CONCURRENT_HANDSHAKES_MAX && taken.insert(call) {
                        dialling.push(self.dial_back(addresses.clone(), fingerprint, call));
                    }
                }
            }
            taken.retain(|call| listed.contains(call));
        }
    }

    /// Gives the `call` back if it should be answered again.
    async fn dial_back(
        &self,
        addresses: Vec<String>,
        fingerprint: Digest,
        call: u64,
    ) -> Result<(), u64> {
        let answer = async {
            let mut link = Link::dial(&addresses, fingerprint).await?;
            link.send_frame(&Frame::CallBack(call)).await?;
            link.send(&Message::Hello(self.secret)).await?;
            with_timeout(self.forward_incoming_link(link)).await
        };

        let Err(error) = answer.await else { return Ok(()) };
        logging::debug!(%error, "cannot dial a peer that has called");
        sleep(REDIAL_PAUSE).await;
        Err(call)
    }
}
