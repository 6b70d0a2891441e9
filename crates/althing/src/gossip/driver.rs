//! Runs the state machine of a node on real sockets and a real clock.

use std::convert::Infallible;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use althing_core::Time;
use althing_core::codec::Reader;
use althing_engine_api::sync::Mutex;
use althing_gossip::{Datagram, Invalid, Node, Output, Start, State, TICKS_PER_PROBE};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::address::{Seeds, Sockets};
use super::keys::SEAL_OVERHEAD_BYTES;
use super::link::{Link, PROTOCOL_MAGIC, REQUEST_TIMEOUT, Request, encoded, with_timeout};
use super::{Keys, Member, serve};
use crate::{Error, ErrorKind, clock};

/// The number of exchanges that run at a time. Further ones are left to a later round.
const EXCHANGES_MAX: usize = 8;
/// The number of waiting datagrams that are read before a tick.
const DATAGRAMS_PER_TICK_MAX: usize = 1024;
/// The probe intervals between two lookups of the seeds.
const PROBES_PER_SEED_LOOKUP: u32 = 5;
/// After this many ticks without a datagram, a node that knows other members warns.
const SILENT_TICKS_BEFORE_WARNING: u32 = 10 * TICKS_PER_PROBE;
/// The least time between two warnings about senders without the key.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Driver {
    pub(super) address: SocketAddr,
    pub(super) keys: Mutex<Keys>,
    /// The revision of the node's members, or [`STOPPED_REVISION`].
    pub(super) revision: watch::Sender<u64>,
    node: Mutex<Node>,
    /// It is closed with the node, although watches can keep the driver.
    sender: Mutex<Option<UdpSocket>>,
    exchanges: mpsc::Sender<SocketAddr>,
    failure: watch::Sender<Option<Error>>,
    last_warning: Mutex<Option<Instant>>,
}

const STOPPED_REVISION: u64 = u64::MAX;

/// Marks the node as stopped, also if its task is aborted.
struct RunningGuard(Arc<Driver>);

impl Driver {
    pub(super) fn spawn(
        start: Start,
        Sockets { tcp, receiver, sender, address }: Sockets,
        seeds: Seeds,
        keys: Keys,
        probe_interval: Duration,
    ) -> (Arc<Self>, JoinHandle<()>) {
        let (exchanges, wanted) = mpsc::channel(1);
        let driver = Arc::new(Self {
            address,
            keys: Mutex::new(keys),
            revision: watch::Sender::new(0),
            node: Mutex::new(Node::new(start, now())),
            sender: Mutex::new(Some(sender)),
            exchanges,
            failure: watch::Sender::new(None),
            last_warning: Mutex::new(None),
        });

        let running = RunningGuard(driver.clone());
        let lookup_pause = probe_interval * PROBES_PER_SEED_LOOKUP;
        let task = althing_spawn::task(async move {
            let driver = &running.0;
            tokio::select! {
                () = driver.run(receiver, probe_interval / TICKS_PER_PROBE) => {}
                () = driver.run_exchanges(wanted) => {}
                never = driver.refresh_seeds_periodically(seeds, lookup_pause) => match never {},
                never = serve::serve_connections(driver, tcp) => match never {},
            }
        });
        (driver, task)
    }

    /// Calls the node, and does what it asks for.
    pub(super) fn step_node<T>(&self, call: impl FnOnce(&mut Node, Time) -> T) -> T {
        let mut node = self.node.lock();
        let value = call(&mut node, now());
        for output in node.outputs() {
            match output {
                Output::Send(to, datagram) => self.send(to, &datagram),
                Output::Exchange(to) => _ = self.exchanges.try_send(to),
                Output::NameTaken(by) => {
                    let message = format!("the node at {by} already has this name");
                    let error =
                        Error::new(ErrorKind::Busy, message).with_hint("choose another one");
                    self.failure.send_replace(Some(error));
                    node.leave(now());
                }
            }
        }

        let advance = |published: &mut u64| {
            let is_newer = *published < node.revision();
            if is_newer {
                *published = node.revision();
            }
            is_newer
        };
        self.revision.send_if_modified(advance);
        value
    }

    pub(super) fn members(&self) -> Vec<Member> {
        let has_stopped = *self.revision.borrow() == STOPPED_REVISION;
        if has_stopped { Vec::new() } else { self.node.lock().members(now()) }
    }

    /// Returns the members now and after each change, until the node stops.
    pub(super) fn watch_members(self: &Arc<Self>) -> BoxStream<'static, Vec<Member>> {
        let mut revision = self.revision.subscribe();
        revision.mark_changed();
        let next = |(driver, mut revision): (Arc<Self>, watch::Receiver<u64>)| async move {
            revision.changed().await.ok()?;
            Some((
                Some(driver.members()).filter(|members| !members.is_empty())?,
                (driver, revision),
            ))
        };
        stream::unfold((self.clone(), revision), next).fuse().boxed()
    }

    /// Returns the own member afterwards.
    pub(super) fn change_tags(&self, changes: &[(&str, Option<&str>)]) -> Result<Member, Invalid> {
        self.step_node(|node, now| {
            node.set_tags(node.tags().changed(changes.iter().copied())?, now);
            Ok(node.own_member(now))
        })
    }

    pub(super) async fn exchange_state_with(&self, peer: SocketAddr) -> Result<(), Error> {
        let keys = self.keys.lock().clone();
        let exchange = async {
            let mut link = Link::connect_and_request(peer, keys, &Request::Exchange).await?;
            let state = link.receive(State::decode).await?;
            let own = self.step_node(|node, now| {
                node.merge(&state, now);
                node.state(now)
            });
            link.send(|writer| own.encode(writer)).await
        };
        with_timeout(REQUEST_TIMEOUT, peer, exchange).await
    }

    /// Waits until the node has stopped by itself, and has told the others.
    pub(super) async fn wait_for_failure(&self) -> Error {
        let _ = self.revision.subscribe().wait_for(|revision| *revision == STOPPED_REVISION).await;
        let stopped = || Error::new(ErrorKind::Lost, "the runtime of this node has shut down");
        self.failure.borrow().clone().unwrap_or_else(stopped)
    }

    pub(super) fn warn_of_unknown_peer(&self, peer: SocketAddr) {
        let mut last = self.last_warning.lock();
        if last.is_none_or(|time| time.elapsed() > WARNING_INTERVAL) {
            *last = Some(Instant::now());
            tracing::warn!("ignoring {peer}: it has another key or version, or is no gossip node");
        }
    }

    /// Passes datagrams and ticks to the node until it has left.
    async fn run(&self, socket: tokio::net::UdpSocket, tick: Duration) {
        let mut ticks = interval(tick);
        let mut silent_ticks = 0_u32;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut buffer = [0; Datagram::BYTES_MAX + SEAL_OVERHEAD_BYTES];

        while !self.node.lock().has_left() {
            let is_tick = tokio::select! {
                _ = ticks.tick() => true,
                _ = socket.readable() => false,
            };

            // After a pause, the answers in the socket count before the time does.
            let received = std::iter::from_fn(|| {
                let (length, source) = socket.try_recv_from(&mut buffer).ok()?;
                Some(self.receive(&buffer[..length], source))
            });
            if received.take(DATAGRAMS_PER_TICK_MAX).filter(|is_valid| *is_valid).count() > 0 {
                silent_ticks = 0;
            }

            if is_tick {
                self.step_node(Node::tick);
                silent_ticks = silent_ticks.saturating_add((!self.node.lock().is_alone()).into());
                if silent_ticks == SILENT_TICKS_BEFORE_WARNING {
                    silent_ticks += 1;
                    tracing::warn!("no datagram arrives; check that UDP reaches {}", self.address);
                }
            }
            tokio::task::consume_budget().await;
        }
        self.failure.borrow().iter().for_each(|error| tracing::warn!("this node stops: {error}"));
    }

    /// Returns whether the bytes are a datagram of this cluster.
    fn receive(&self, bytes: &[u8], source: SocketAddr) -> bool {
        let opened = self.keys.lock().open(PROTOCOL_MAGIC, bytes);
        let datagram =
            opened.and_then(|(bytes, _)| Datagram::decode(&mut Reader::new(&bytes)).ok());
        let Some(datagram) = datagram else {
            self.warn_of_unknown_peer(source);
            return false;
        };
        self.step_node(|node, now| node.receive(datagram, now));
        true
    }

    /// A datagram that cannot leave is lost like any other.
    fn send(&self, to: SocketAddr, datagram: &Datagram) {
        let sealed =
            self.keys.lock().seal(PROTOCOL_MAGIC, encoded(|writer| datagram.encode(writer)));
        let _ = self.sender.lock().as_ref().map(|socket| socket.send_to(&sealed, to));
    }

    async fn run_exchanges(&self, mut wanted: mpsc::Receiver<SocketAddr>) {
        let exchange = |peer| async move {
            match self.exchange_state_with(peer).await {
                Err(error) if error.kind() == ErrorKind::Denied => self.warn_of_unknown_peer(peer),
                Err(error) => tracing::debug!("cannot exchange the members: {error}"),
                Ok(()) => {}
            }
        };
        let wanted = stream::poll_fn(|context| wanted.poll_recv(context));
        wanted.map(exchange).buffer_unordered(EXCHANGES_MAX).count().await;
    }

    async fn refresh_seeds_periodically(&self, seeds: Seeds, pause: Duration) -> Infallible {
        loop {
            // While the name server is down, the last addresses are the best guess.
            match seeds.resolve().await {
                (found, Some(_)) if found.is_empty() => {}
                (found, _) => self.step_node(|node, _| node.set_seeds(found)),
            }
            sleep(pause).await;
        }
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.sender.lock().take();
        self.0.revision.send_replace(STOPPED_REVISION);
    }
}

fn now() -> Time {
    Time::from_nanos(clock::now().as_nanos() as u64)
}
