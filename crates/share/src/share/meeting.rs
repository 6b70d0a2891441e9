//! Connects one host with each of its guests, for a protocol of the caller's.
//!
//! Each side is a member of one group, with the payload `SIDE ADDRESS FINGERPRINT PROOF`. The proof
//! is the digest of a secret of its own, so the engine holds nothing that outlasts a lease.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use althing_spawn::JoinSetExt as _;
use althing_swarm::{Digest, Message, SILENCE_MAX};
use futures_util::StreamExt as _;
use futures_util::stream::poll_fn;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::files::digest;
use super::link::{Link, unexpected_message};
use super::listing::GroupMembership;
use super::network::{Admission, Network, Presence};
use super::tracker::{from_hex, hex, split_words};
use super::{Share, address};

/// Maximum number of guests that the host greets at a time.
const CONCURRENT_HANDSHAKES_MAX: usize = 256;
/// The pause between two checks that this side is listed.
const MEMBERSHIP_CHECK_PAUSE: Duration = Duration::from_millis(500);
/// The pause between two probes of a silent connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// One side of a meeting. It starts with the first call of [`Self::next`], and ends when dropped.
#[derive(Debug)]
pub struct Meeting {
    share: Share,
    side: Side,
    /// A guest's task ends with its connection, so that it costs the engine nothing afterwards.
    running: Option<(JoinSet<()>, mpsc::Receiver<ConnectionResult>)>,
}

/// The part that a process has in a [`Meeting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// It has a connection to each guest.
    Host,
    /// It has one connection, to the newest host that it reaches.
    Guest,
}

/// An authenticated stream. What is written must be flushed.
pub type Connection = tokio_rustls::TlsStream<TcpStream>;

type ConnectionResult = Result<Connection, Error>;

/// What one side of a meeting lists in its group.
struct Participant {
    is_host: bool,
    address: String,
    fingerprint: Digest,
    proof: Digest,
}

impl Meeting {
    pub(super) const fn new(share: Share, side: Side) -> Self {
        Self { share, side, running: None }
    }

    /// Waits for the next guest, or for a host, also while the engine is down. A call that is
    /// cancelled loses no connection.
    ///
    /// # Errors
    /// The name or the address is invalid, or the engine has no groups.
    #[compile_once]
    pub async fn next(&mut self) -> Result<Connection, Error> {
        let (_, arrivals) = self.running.get_or_insert_with(|| {
            let (sender, arrivals) = mpsc::channel(1);
            let share = self.share.clone();
            let side = self.side;
            let mut task = JoinSet::new();
            task.spawn_boxed(async move {
                let last = take_part(&share, side, &sender).await;
                let _ = sender.send(last).await;
            });
            (task, arrivals)
        });

        let stopped = || Err(Error::new(ErrorKind::Aborted, "the meeting has stopped"));
        let arrival = arrivals.recv().await.unwrap_or_else(stopped);
        if self.side == Side::Guest || arrival.is_err() {
            self.running = None;
        }
        arrival
    }
}

/// Returns a guest's connection. Those of a host go to `arrivals`.
async fn take_part(
    share: &Share,
    side: Side,
    arrivals: &mpsc::Sender<ConnectionResult>,
) -> ConnectionResult {
    let group = share.client.group(&format!("{}/meeting", share.key()?));
    // A permanent fault, such as an engine without groups, shows here.
    drop(group.watch()?);

    let (network, listener) = &match Network::bind(share).await {
        Ok(bound) => bound,
        // A share can have the fixed port. This side can still dial.
        Err(_) => Network::bind(&address::without_fixed_port(share)?).await?,
    };

    let secret: [u8; 32] = rand::random();
    let own = Participant {
        is_host: side == Side::Host,
        address: network.address.clone(),
        fingerprint: network.identity.fingerprint,
        proof: digest(&secret),
    };

    let listing = GroupMembership::new(share, group.clone());
    let (incoming, links) = mpsc::channel(1);
    let incoming = own.is_host.then_some(incoming);
    let admission = Admission::ListedSecret(|payload| Some(Participant::parse(payload)?.proof));
    let presence = Presence { network, share, group, secret, admission, incoming };

    tokio::select! {
        never = stay_listed(listing, &own) => match never {},
        never = presence.run(listener) => match never {},
        never = accept_guests(links, arrivals), if own.is_host => match never {},
        connection = connect_to_any_host(network, &secret), if !own.is_host => Ok(connection),
    }
}

async fn stay_listed(mut listing: GroupMembership, own: &Participant) -> Infallible {
    let mut is_failing = false;
    loop {
        let error = listing.set_payload(Some(own.payload())).await.err();
        if let Some(error) = error.as_ref().filter(|_| !is_failing) {
            logging::warn!("cannot list this machine's address: {error}");
        }
        is_failing = error.is_some();
        sleep(MEMBERSHIP_CHECK_PAUSE).await;
    }
}

/// Both sides may have dialled. Only the link that the guest accepts becomes a connection.
async fn accept_guests(
    mut links: mpsc::Receiver<Link>,
    arrivals: &mpsc::Sender<ConnectionResult>,
) -> Infallible {
    let greet = |mut link: Link| async move {
        if matches!(link.receive().await, Ok(Message::Accept))
            && link.send(&Message::Accept).await.is_ok()
        {
            let _ = arrivals.send(Ok(into_connection(link))).await;
        }
    };
    poll_fn(|context| links.poll_recv(context))
        .for_each_concurrent(CONCURRENT_HANDSHAKES_MAX, greet)
        .await;
    std::future::pending().await
}

async fn connect_to_any_host(network: &Network, secret: &[u8; 32]) -> Connection {
    let hosts = || {
        network.listed(|payload| Participant::parse(payload).filter(|attendant| attendant.is_host))
    };
    let mut polls = network.members.subscribe();
    let mut warns_at = Some(clock::now() + 3 * SILENCE_MAX);

    loop {
        let _ = polls.changed().await;
        // A host that was killed stays listed for a while, before its successor.
        for host in hosts().iter().rev() {
            let error = match connect_to_host(network, host, secret).await {
                Ok(connection) => return connection,
                Err(error) => error,
            };
            if warns_at.take_if(|time| *time < clock::now()).is_some() {
                logging::warn!("still no connection to or from {:?}: {error}", host.address);
            }
        }
        if hosts().is_empty() {
            warns_at = Some(clock::now() + 3 * SILENCE_MAX);
        }
    }
}

async fn connect_to_host(
    network: &Network,
    host: &Participant,
    secret: &[u8; 32],
) -> io::Result<Connection> {
    let mut link = network.connect(&host.address, host.fingerprint, secret).await?;
    link.send(&Message::Accept).await?;
    match link.receive().await? {
        Message::Accept => Ok(into_connection(link)),
        _ => Err(unexpected_message()),
    }
}

/// The probes break an idle connection to a dead machine, and keep a firewall's state alive.
fn into_connection(link: Link) -> Connection {
    let probes = TcpKeepalive::new().with_time(SILENCE_MAX).with_interval(KEEPALIVE_INTERVAL);
    let _ = SockRef::from(link.stream.get_ref().0).set_tcp_keepalive(&probes);
    link.stream
}

impl Participant {
    fn payload(&self) -> String {
        let side = if self.is_host { "host" } else { "guest" };
        format!("{side} {} {} {}", self.address, hex(&self.fingerprint), hex(&self.proof))
    }

    fn parse(payload: &[u8]) -> Option<Self> {
        let [side @ ("host" | "guest"), address, fingerprint, proof] = split_words(payload)? else {
            return None;
        };
        Some(Self {
            is_host: side == "host",
            address: address.to_owned(),
            fingerprint: from_hex(fingerprint)?,
            proof: from_hex(proof)?,
        })
    }
}
