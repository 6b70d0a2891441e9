//! Accepts peer connections, checks their handshakes and forwards their messages to the driver.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use althing_consensus::Message;
use althing_core::{ClusterId, NodeId};
use tokio::io::{AsyncWriteExt, WriteHalf, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::either::Either;

use super::frame::{Frame, FrameError, FrameReader};
use super::handshake::{Admission, Answer, Founder, Greeting, Hello, Inquiry, Opinion};
use super::outbound::prepare;
use super::parcel::Parcel;
use super::{Membership, Tls};
use crate::handle::Handle;
use crate::members::Roster;
use crate::places::{Place, Places};
use crate::probes::Probe;
use crate::recollection::Recollection;
use crate::tls::{Stream, is_of_a_server};

/// Maximum time for a new connection to complete TLS and send its handshake.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for the linearizable read that confirms that a member has never started.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of inbound peer connections: one per possible member, and as many again for
/// connections that are opening or closing. Connections without a handshake are evicted first.
const CONNECTIONS_MAX: usize = 128;

/// An event from a peer, with its sender.
#[derive(Debug)]
pub(crate) struct Inbound<M> {
    pub(crate) from: NodeId,
    pub(crate) word: Word<M>,
}

/// An event on an inbound peer connection.
#[derive(Debug)]
pub(crate) enum Word<M> {
    /// The peer connected and reported its addresses. They may be newer than the local
    /// configuration.
    Hello { addresses: Vec<String>, knows_better: bool },
    /// The peer sent a message.
    Parcel(Parcel<M>),
}

/// Accepts and serves inbound peer connections.
pub(super) struct Reception<M> {
    pub(super) membership: Membership,
    pub(super) founded: ClusterId,
    pub(super) tls: Tls,
    pub(super) roster: watch::Receiver<Roster>,
    /// Used to serve join and bootstrap requests.
    pub(super) handle: Handle,
    pub(super) received: mpsc::Sender<Inbound<M>>,
    /// The log positions that the peers have reported.
    pub(super) recollection: Arc<Recollection>,
    /// The members that have connected since this node started.
    pub(super) met: Mutex<BTreeSet<NodeId>>,
}

impl<M: Message> Reception<M> {
    /// Accepts peers and forwards their messages to the driver, until dropped.
    pub(super) async fn accept(self, listener: TcpListener) {
        let this = Arc::new(self);
        let places = Places::new(CONNECTIONS_MAX);
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            let (stream, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!("cannot accept a peer connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Some(place) = places.take() else {
                tracing::debug!(
                    "rejected peer connection from {address}: connection limit reached"
                );
                continue;
            };
            let this = Arc::clone(&this);
            connections.spawn(async move {
                let ended = tokio::select! {
                    ended = this.listen(stream, &place) => ended,
                    () = place.must_be_left() => Ok(()),
                };
                if let Err(error) = ended {
                    tracing::debug!("connection from {address}: {error}");
                }
            });
        }
    }

    async fn listen(&self, stream: TcpStream, place: &Place) -> Result<(), FrameError> {
        prepare(&stream)?;
        let deadline = Instant::now() + GREETING_TIMEOUT;
        let stream = timeout_at(deadline, accept_under(&self.tls, stream)).await??;
        let (reader, mut writer) = split(stream);
        let mut reader = FrameReader::new(reader);
        let greeting = timeout_at(deadline, reader.next()).await?;
        let hello = match Greeting::decode(greeting?)? {
            Greeting::Hello(hello) => hello,
            Greeting::Inquiry(inquiry) => {
                let admission = self.admit(&inquiry).await;
                return reply(&mut writer, |payload| admission.encode(payload)).await;
            }
            Greeting::Founder(founder) => {
                let opinion = self.opinion(&founder).await;
                return reply(&mut writer, |payload| opinion.encode(payload)).await;
            }
            Greeting::Foreign => {
                let refusal = Answer::to_foreigner(M::PROTOCOL);
                return reply(&mut writer, |payload| refusal.encode(payload)).await;
            }
        };
        let (answer, knows_better) = consider(self.membership, &self.roster.borrow(), &hello);
        let answer = match self.recollection.rolled_back_from(hello.from, hello.last) {
            _ if hello.protocol != M::PROTOCOL => Answer::OtherProtocol(M::PROTOCOL.to_owned()),
            Some(held) if answer == Answer::Welcome => Answer::Forgot { held },
            _ => answer,
        };
        reply(&mut writer, |payload| answer.encode(payload)).await?;
        let from = hello.from;
        match answer {
            Answer::Welcome => {
                if self.roster.borrow().knows(from) {
                    self.met.lock().unwrap_or_else(PoisonError::into_inner).insert(from);
                }
            }
            // The removed peer shuts down after this response, so there is nothing to log.
            Answer::Removed => return Ok(()),
            // Reject the peer's messages, but dial it back. If it knows a longer log of this node,
            // its handshake response reveals that this node was rolled back.
            Answer::NotAMember => {
                let word = Word::Hello { addresses: hello.addresses, knows_better };
                let _ = self.received.send(Inbound { from, word }).await;
                return Ok(());
            }
            Answer::OtherCluster(_)
            | Answer::OtherNode(_)
            | Answer::OtherProtocol(_)
            | Answer::Forgot { .. } => {
                let Hello { cluster, protocol, .. } = hello;
                tracing::warn!(
                    "rejected peer {from} (cluster {cluster}, protocol {protocol}): {answer:?}"
                );
                return Ok(());
            }
        }
        place.asked();
        let word = Word::Hello { addresses: hello.addresses, knows_better };
        if self.received.send(Inbound { from, word }).await.is_err() {
            return Ok(());
        }
        let mut roster = self.roster.clone();
        let removed = roster.wait_for(|roster| roster.has_removed(from));
        tokio::select! {
            ended = self.hand_on(from, &mut reader, place) => ended,
            // The removed peer reconnects and learns of its removal in the handshake.
            _ = removed => Ok(()),
        }
    }

    async fn hand_on(
        &self,
        from: NodeId,
        reader: &mut FrameReader<tokio::io::ReadHalf<Stream>>,
        place: &Place,
    ) -> Result<(), FrameError> {
        loop {
            let parcel = Parcel::decode(reader.next().await?)?;
            place.heard();
            if let Parcel::Probe(Probe::Ask { held, last, .. }) = parcel {
                if self.recollection.rolled_back_from(from, last).is_some() {
                    // The probe may only be delayed. Close the connection, and let the next
                    // handshake decide.
                    return Ok(());
                }
                self.recollection.record(from, held);
            }
            let word = Word::Parcel(parcel);
            if self.received.send(Inbound { from, word }).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Responds to a bootstrap request. Local state is enough to reject the member, but only a
    /// linearizable read can confirm that it has never started.
    async fn opinion(&self, founder: &Founder) -> Opinion {
        if founder.cluster == self.founded && self.founded != self.membership.cluster {
            // This cluster was restored from a backup, and the caller would start without it.
            return Opinion::StartedBefore;
        }
        if founder.cluster != self.membership.cluster {
            return Opinion::OtherCluster(self.membership.cluster);
        }
        if founder.protocol != M::PROTOCOL {
            return Opinion::OtherProtocol(M::PROTOCOL.to_owned());
        }
        if let Some(opinion) = self.past_of(founder.node) {
            return opinion;
        }
        if self.handle.is_blank() {
            return Opinion::Nothing;
        }
        if self.handle.status().leader.is_none() {
            return Opinion::Unknown;
        }
        match timeout(CONFIRMATION_TIMEOUT, self.handle.linearizable()).await {
            Ok(Ok(())) => self.past_of(founder.node).unwrap_or(Opinion::NeverStarted),
            Ok(Err(_)) | Err(_) => Opinion::Unknown,
        }
    }

    /// Returns a rejection if the local state shows that the member has started before or was
    /// removed.
    fn past_of(&self, node: NodeId) -> Option<Opinion> {
        if self.roster.borrow().has_removed(node) {
            return Some(Opinion::Removed);
        }
        self.has_started(node).then_some(Opinion::StartedBefore)
    }

    /// Whether the member has connected to this node or has published its client URLs.
    fn has_started(&self, node: NodeId) -> bool {
        self.met.lock().unwrap_or_else(PoisonError::into_inner).contains(&node)
            || self.handle.keyspace().members().contains_key(&node)
    }

    /// Responds to a join request by looking up its address after a linearizable read.
    async fn admit(&self, inquiry: &Inquiry) -> Admission {
        if inquiry.protocol != M::PROTOCOL {
            return Admission::OtherProtocol(M::PROTOCOL.to_owned());
        }
        if self.handle.linearizable().await.is_err() {
            return Admission::Unknown;
        }
        let members = self.handle.status().members;
        let is_there = |url: &String| crate::members::address(url) == inquiry.address;
        let found = members.iter().find(|member| member.peer_urls.iter().any(is_there));
        match found {
            None => Admission::NotAMember,
            Some(member) if self.has_started(member.id) => Admission::StartedBefore(member.id),
            Some(member) => Admission::Member { cluster: self.membership.cluster, node: member.id },
        }
    }
}

pub(super) async fn accept_under(tls: &Tls, stream: TcpStream) -> io::Result<Stream> {
    let Some(tls) = tls else { return Ok(Either::Left(stream)) };
    let stream = Either::Right(Box::new(tls.get().acceptor.accept(stream).await?.into()));
    if !is_of_a_server(&stream) {
        tracing::warn!("rejected a peer that presented a client certificate");
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(stream)
}

pub(super) async fn reply(
    writer: &mut WriteHalf<Stream>,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Result<(), FrameError> {
    let mut reply = Vec::new();
    Frame::write(&mut reply, encode);
    writer.write_all(&reply).await?;
    Ok(writer.flush().await?)
}

/// Decides whether to accept a peer. Also returns whether its addresses may be newer than the local
/// ones.
///
/// An unknown peer that was not removed is accepted. It may have been added while this node was
/// down, and may even be the leader or need this node's vote. Its configuration index proves
/// nothing, because it may have just restarted. The exception is a node that is the only voter,
/// because no member can be added without it.
fn consider(membership: Membership, roster: &Roster, hello: &Hello) -> (Answer, bool) {
    let knows_better = !roster.knows(hello.from) || hello.settled_at > roster.settled_at;
    let answer = if hello.cluster != membership.cluster {
        Answer::OtherCluster(membership.cluster)
    } else if hello.to != membership.node {
        Answer::OtherNode(membership.node)
    } else if roster.has_removed(hello.from) {
        Answer::Removed
    } else if !roster.knows(hello.from) && roster.votes_alone(membership.node) {
        Answer::NotAMember
    } else {
        Answer::Welcome
    };
    (answer, knows_better)
}

#[cfg(test)]
mod tests {
    use althing_core::{Change, ClusterId, Configuration, Index};

    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    fn hello(from: u64, settled_at: u64) -> Hello {
        Hello {
            cluster: ClusterId(7),
            from: node(from),
            to: node(1),
            protocol: String::new(),
            settled_at: Index(settled_at),
            last: Index::ZERO,
            addresses: Vec::new(),
        }
    }

    fn roster(settled: Configuration, settled_at: u64) -> Roster {
        let settled = Arc::new(settled);
        let settled_at = Index(settled_at);
        Roster { current: Arc::clone(&settled), settled, settled_at, ..Roster::default() }
    }

    #[test]
    fn members_come_in_also_unknown_ones_and_who_was_removed_is_told() {
        let membership = Membership { cluster: ClusterId(7), node: node(1) };
        let removal = [Change::Remove { node: node(3) }];
        let joint = Configuration::of((1..=3).map(node)).changed(&removal).expect("it fits");
        let roster = roster(joint.leave_joint(), 10);
        let consider = |hello: &Hello| consider(membership, &roster, hello);
        assert_eq!(consider(&hello(2, 10)), (Answer::Welcome, false));
        assert_eq!(consider(&hello(2, 11)), (Answer::Welcome, true), "it may have moved");
        assert_eq!(consider(&hello(3, 11)), (Answer::Removed, true), "for good");
        assert_eq!(consider(&hello(4, 11)), (Answer::Welcome, true), "added meanwhile");
        assert_eq!(consider(&hello(4, 0)), (Answer::Welcome, true), "and started anew since");
        let elsewhere = Hello { cluster: ClusterId(8), ..hello(2, 10) };
        assert_eq!(consider(&elsewhere).0, Answer::OtherCluster(ClusterId(7)));
        let mistaken = Hello { to: node(2), ..hello(2, 10) };
        assert_eq!(consider(&mistaken).0, Answer::OtherNode(node(1)));
    }

    #[test]
    fn who_votes_alone_lets_no_stranger_in() {
        let membership = Membership { cluster: ClusterId(7), node: node(1) };
        let alone = roster(Configuration::of([node(1)]), 10);
        assert_eq!(consider(membership, &alone, &hello(4, 11)).0, Answer::NotAMember);
    }

    #[test]
    fn a_node_that_knows_nobody_yet_lets_the_cluster_in() {
        let membership = Membership { cluster: ClusterId(7), node: node(1) };
        let nobody = roster(Configuration::default(), 0);
        assert_eq!(consider(membership, &nobody, &hello(2, 0)), (Answer::Welcome, true));
    }
}
