//! The peer transport: framed TCP, with one connection per direction between each pair of members.
//!
//! Every member dials every other member and sends only on the connections that it dialed. A
//! handshake verifies the cluster ID and the protocol. Messages that cannot be sent are dropped,
//! because consensus retransmits.
//!
//! The active configuration determines which peers are dialed. A node also dials **guests**, which
//! are not in that configuration. A recently removed member is a guest, because it may need to
//! learn of its removal. An unknown peer that connected is a guest, because it may know a newer
//! configuration and needs responses.

mod founding;
mod frame;
mod handshake;
mod inbound;
mod joining;
mod outbound;
mod parcel;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use althing_consensus::{Message, Status};
use althing_core::codec::Writer;
use althing_core::{ClusterId, NodeId};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use founding::{Founding, NotFounding};
use frame::Frame;
pub(crate) use handshake::Founder;
pub use handshake::OtherProtocol;
use inbound::Reception;
pub(crate) use inbound::{Inbound, Word};
pub(crate) use joining::{Joining, NotAdmitted};
use outbound::{Queue, Speaker, Whereabouts};
pub(crate) use parcel::Parcel;

use crate::comparison::ComparisonMessage;
use crate::driver::Event;
use crate::handle::Handle;
use crate::leases::LeaseMessage;
use crate::members::{Card, MemberMessage, Roster};
use crate::probes::Probe;
use crate::recollection::Recollection;
use crate::tls::{Current, PeerTls};

/// The TLS configuration for peer connections, or `None` for plain TCP.
pub(crate) type Tls = Option<Arc<Current<PeerTls>>>;

/// The cluster and member ID of this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Membership {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
}

/// The node state that peer connections need.
#[derive(Debug)]
pub(crate) struct Surroundings {
    pub(crate) membership: Membership,
    /// The cluster ID derived from the settings alone. It differs from the actual ID if the cluster
    /// was restored from a backup.
    pub(crate) founded: ClusterId,
    pub(crate) tls: Tls,
    pub(crate) roster: watch::Receiver<Roster>,
    /// The peer addresses of this node, as `host:port`.
    pub(crate) own: Arc<[String]>,
    pub(crate) handle: Handle,
    pub(crate) recollection: Arc<Recollection>,
    /// Notifies the driver if a peer reports that this node was removed or rolled back.
    pub(crate) events: mpsc::UnboundedSender<Event>,
}

/// The driver's connections to all peers.
#[derive(Debug)]
pub(crate) struct Peers {
    surroundings: Surroundings,
    protocol: &'static str,
    lines: BTreeMap<NodeId, Line>,
    tasks: JoinSet<()>,
}

/// The send queue and the dialing task for one peer.
#[derive(Debug)]
struct Line {
    queue: Arc<Queue>,
    whereabouts: watch::Sender<Whereabouts>,
    task: AbortHandle,
}

impl Drop for Line {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Peers {
    /// Maximum number of non-members to dial.
    const GUESTS_MAX: usize = 64;

    /// Starts to accept peer connections, but dials no peer yet. Dropping the result closes all
    /// connections.
    pub(crate) fn start<M: Message>(
        surroundings: Surroundings,
        listener: TcpListener,
        received: mpsc::Sender<Inbound<M>>,
    ) -> Self {
        let mut tasks = JoinSet::new();
        let reception = Reception {
            membership: surroundings.membership,
            founded: surroundings.founded,
            tls: surroundings.tls.clone(),
            roster: surroundings.roster.clone(),
            handle: surroundings.handle.clone(),
            recollection: Arc::clone(&surroundings.recollection),
            received,
            met: Mutex::default(),
        };
        tasks.spawn(reception.accept(listener));
        Self { surroundings, protocol: M::PROTOCOL, lines: BTreeMap::new(), tasks }
    }

    /// Sets the members to dial and their addresses. Former members become guests.
    pub(crate) fn follow(&mut self, members: BTreeMap<NodeId, Vec<String>>) {
        for (peer, line) in &self.lines {
            if !members.contains_key(peer) {
                line.whereabouts
                    .send_if_modified(|known| std::mem::replace(&mut known.is_member, false));
            }
        }
        for (peer, addresses) in members {
            if peer != self.surroundings.membership.node {
                self.dial(peer, Whereabouts { addresses, is_member: true });
            }
        }
    }

    /// Merges the addresses from a peer's handshake into the known ones, and dials the peer. They
    /// are tried first if `knows_better` is set.
    pub(crate) fn greeted(&mut self, peer: NodeId, said: Vec<String>, knows_better: bool) {
        let known = self.lines.get(&peer).filter(|line| !line.task.is_finished());
        let (known, is_member) = match known {
            Some(line) => {
                let known = line.whereabouts.borrow();
                (known.addresses.clone(), known.is_member)
            }
            None => (Vec::new(), false),
        };
        let (mut addresses, others) = if knows_better { (said, known) } else { (known, said) };
        for address in others {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses.truncate(2 * Card::URLS_MAX);
        self.dial(peer, Whereabouts { addresses, is_member });
    }

    /// Resumes dialing a peer that has sent a message, because it may be waiting for a response.
    pub(crate) fn heard(&mut self, peer: NodeId) {
        if let Some(line) = self.lines.get(&peer).filter(|line| line.task.is_finished()) {
            let whereabouts = line.whereabouts.borrow().clone();
            self.dial(peer, whereabouts);
        }
    }

    fn dial(&mut self, peer: NodeId, whereabouts: Whereabouts) {
        while self.tasks.try_join_next().is_some() {}
        if let Some(line) = self.lines.get(&peer).filter(|line| !line.task.is_finished()) {
            line.whereabouts.send_if_modified(|known| {
                let is_news = *known != whereabouts;
                *known = whereabouts;
                is_news
            });
            return;
        }
        if !whereabouts.is_member && !self.has_room_for_a_guest() {
            return;
        }
        let queue = Arc::new(Queue::default());
        let (whereabouts, seen) = watch::channel(whereabouts);
        let speaker = Speaker {
            membership: self.surroundings.membership,
            peer,
            protocol: self.protocol,
            tls: self.surroundings.tls.clone(),
            queue: Arc::clone(&queue),
            whereabouts: seen,
            roster: self.surroundings.roster.clone(),
            handle: self.surroundings.handle.clone(),
            own: Arc::clone(&self.surroundings.own),
            events: self.surroundings.events.clone(),
        };
        let task = self.tasks.spawn(speaker.keep_speaking());
        self.lines.insert(peer, Line { queue, whereabouts, task });
    }

    fn has_room_for_a_guest(&mut self) -> bool {
        // Keep stopped connections for as long as possible: their addresses are needed if the peer
        // sends again.
        if self.lines.len() > 2 * Self::GUESTS_MAX {
            self.lines.retain(|_, line| !line.task.is_finished());
        }
        let is_guest =
            |line: &&Line| !line.task.is_finished() && !line.whereabouts.borrow().is_member;
        self.lines.values().filter(is_guest).count() < Self::GUESTS_MAX
    }

    /// Whether the outbound connection to `peer` is established.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.lines.get(&peer).is_some_and(|line| line.queue.is_connected())
    }

    /// Returns the members with an established outbound connection.
    pub(crate) fn reached(&self) -> impl Iterator<Item = NodeId> {
        let is_reached =
            |line: &Line| line.queue.is_connected() && line.whereabouts.borrow().is_member;
        self.lines.iter().filter(move |(_, line)| is_reached(line)).map(|(peer, _)| *peer)
    }

    /// Records the peers' log positions from the leader's match indexes, without waiting for their
    /// probes.
    pub(crate) fn recollect(&self, status: &Status) {
        for (member, matched) in &status.matched {
            self.surroundings.recollection.record(*member, status.commit.min(*matched));
        }
    }

    /// Queues a consensus message for the next [`Self::flush`].
    pub(crate) fn push<M: Message>(&self, to: NodeId, message: &M) {
        self.push_frame(to, |writer| Parcel::encode_consensus(message, writer));
    }

    /// Queues a lease message for the next [`Self::flush`].
    pub(crate) fn push_lease(&self, to: NodeId, message: &LeaseMessage) {
        self.push_frame(to, |writer| parcel::encode_lease(message, writer));
    }

    /// Queues a membership message for the next [`Self::flush`].
    pub(crate) fn push_members(&self, to: NodeId, message: &MemberMessage) {
        self.push_frame(to, |writer| parcel::encode_members(message, writer));
    }

    /// Queues a probe for the next [`Self::flush`].
    pub(crate) fn push_probe(&self, to: NodeId, probe: Probe) {
        self.push_frame(to, |writer| parcel::encode_probe(probe, writer));
    }

    /// Queues a corruption check message for the next [`Self::flush`].
    pub(crate) fn push_comparison(&self, to: NodeId, message: ComparisonMessage) {
        self.push_frame(to, |writer| parcel::encode_comparison(message, writer));
    }

    fn push_frame(&self, to: NodeId, encode: impl FnOnce(&mut Writer<'_>)) {
        if let Some(line) = self.lines.get(&to) {
            line.queue.push(|buffer| Frame::write(buffer, |payload| encode(&mut Writer(payload))));
        }
    }

    /// Wakes the sender tasks that have queued messages.
    pub(crate) fn flush(&self) {
        for line in self.lines.values() {
            line.queue.flush();
        }
    }
}
