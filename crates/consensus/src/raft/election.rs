//! Raft's leader election and its `Protocol` implementation.

use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Ballot, Index, LogId, NodeId, Op, Time};

use crate::replication::{self, Body, Bug, Machine, Protocol, Role, Sealed};

/// The rules of Raft. Epochs are terms. A server votes once per term, for a candidate whose log is
/// at least as up to date as its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftRules {}

/// The election messages of Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionMessage {
    /// Pre-candidate → voters: checks whether they would vote for it, without raising any term
    /// (section 9.6 of the thesis).
    PreVote {
        /// The sender's last entry; zero for an empty log.
        last: LogId,
    },
    /// Candidate → voters: RequestVote (section 5.2 of the paper).
    Vote {
        /// The sender's last entry; zero for an empty log.
        last: LogId,
        /// True for a leadership transfer (thesis, section 3.10), which overrides leader
        /// stickiness.
        is_transfer: bool,
    },
    /// Voter → candidate. A granted vote is durable before it is sent.
    VoteReply {
        /// Whether the vote is granted.
        granted: bool,
    },
}

impl Sealed for RaftRules {}

impl Protocol for RaftRules {
    const NAME: &'static str = "raft/3";
    const EPOCH_PREFIX: char = 't';

    type ElectionMessage = ElectionMessage;
    type CandidateState = ();

    fn epoch(promise: Ballot) -> Ballot {
        Ballot::unvoted(promise.round)
    }

    fn encode_epoch(epoch: Ballot, writer: &mut Writer<'_>) {
        writer.u64(epoch.round);
    }

    fn decode_epoch(reader: &mut Reader<'_>) -> Result<Ballot, DecodeError> {
        reader.counter().map(Ballot::unvoted)
    }

    fn pre_vote_request(machine: &Machine<Self>) -> ElectionMessage {
        ElectionMessage::PreVote { last: machine.log.last() }
    }

    /// Increments the term, votes for itself and requests the other votes.
    fn start_election(machine: &mut Machine<Self>, now: Time, is_transfer: bool) {
        machine.promise = Ballot::new(machine.promise.round + 1, machine.id);
        machine.journal.record_promise(machine.promise);
        machine.start_candidacy(now, ());
        let last = machine.log.last();
        for peer in machine.other_voters() {
            machine.send_durably(
                peer,
                Body::ElectionMessage(ElectionMessage::Vote { last, is_transfer }),
            );
        }
    }

    fn handle_message(
        machine: &mut Machine<Self>,
        now: Time,
        from: NodeId,
        election: ElectionMessage,
    ) {
        match election {
            ElectionMessage::PreVote { last } => {
                let granted = is_up_to_date(machine, last);
                machine.send(from, Body::PreVoteReply { granted });
            }
            ElectionMessage::Vote { last, is_transfer } => {
                on_vote_request(machine, now, from, last, is_transfer)
            }
            ElectionMessage::VoteReply { granted: true } if machine.is_awaiting_votes() => {
                machine.record_vote(now, from);
            }
            ElectionMessage::VoteReply { .. } => {}
        }
    }

    fn on_election_quorum(machine: &mut Machine<Self>, now: Time) {
        machine.become_leader(now);
    }

    fn persisted(machine: &mut Machine<Self>, now: Time, op: Op) {
        if machine.is_own_promise_durable(op) {
            machine.record_vote(now, machine.id);
        }
    }

    fn on_log_matched(_machine: &mut Machine<Self>, _matched: Index) {}

    /// Only entries of the current term are committed by counting replicas (section 5.4.2 and
    /// figure 8 of the paper).
    fn may_commit(machine: &Machine<Self>, reached: Index) -> bool {
        if machine.planted(Bug::CommitsOldTerms) {
            return true;
        }
        machine.log.ballot_at(reached) == Some(machine.promise)
    }
}

/// Returns whether a log that ends with `last` is at least as up to date as the local log (5.4.1).
fn is_up_to_date(machine: &Machine<RaftRules>, last: LogId) -> bool {
    if machine.planted(Bug::VotesBlindly) {
        return true;
    }
    if machine.planted(Bug::WitnessVotesBlindly) && machine.is_witness() {
        return true;
    }
    last >= machine.log.last()
}

/// Records this term's vote for `candidate`, and queues the write that makes it durable.
fn cast_vote(machine: &mut Machine<RaftRules>, candidate: NodeId) {
    machine.promise = Ballot::new(machine.promise.round, candidate);
    if machine.planted(Bug::ForgetsVote) {
        return;
    }
    machine.journal.record_promise(machine.promise);
}

/// Handles RequestVote for the current term (5.2, 5.4.1).
fn on_vote_request(
    machine: &mut Machine<RaftRules>,
    now: Time,
    from: NodeId,
    last: LogId,
    is_transfer: bool,
) {
    let can_vote = machine.promise.node.is_none() || machine.promise.node == Some(from);
    let can_vote = can_vote || machine.planted(Bug::VotesTwice);
    let is_log_ok = is_up_to_date(machine, last);
    let is_log_ok = is_log_ok || machine.planted(Bug::HandsOverBlindly) && is_transfer;
    let granted = can_vote && is_log_ok;
    if granted {
        if let Role::Candidate(_) = machine.role {
            // A pre-candidate that grants its vote abandons its own pre-vote.
            machine.become_follower(now, machine.epoch(), None);
        }
        if machine.promise.node.is_none() {
            cast_vote(machine, from);
        }
        machine.reset_election_timer(now);
    }
    machine.send_durably(from, Body::ElectionMessage(ElectionMessage::VoteReply { granted }));
}

impl replication::ElectionMessage for ElectionMessage {
    fn is_disruptive(&self) -> bool {
        matches!(self, Self::PreVote { .. } | Self::Vote { is_transfer: false, .. })
    }

    fn is_vote_request(&self) -> bool {
        matches!(self, Self::PreVote { .. } | Self::Vote { .. })
    }

    fn stale_epoch_reply<P: Protocol<ElectionMessage = Self>>(&self) -> Option<Body<P>> {
        match self {
            Self::PreVote { .. } => Some(Body::PreVoteReply { granted: false }),
            Self::Vote { .. } => Some(Body::ElectionMessage(Self::VoteReply { granted: false })),
            Self::VoteReply { .. } => None,
        }
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::PreVote { last } => {
                writer.u8(1);
                writer.log_id(*last);
            }
            Self::Vote { last, is_transfer } => {
                writer.u8(3);
                writer.log_id(*last);
                writer.bool(*is_transfer);
            }
            Self::VoteReply { granted } => {
                writer.u8(4);
                writer.bool(*granted);
            }
        }
    }

    fn decode(tag: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match tag {
            1 => Self::PreVote { last: reader.log_id()? },
            3 => Self::Vote { last: reader.log_id()?, is_transfer: reader.bool()? },
            4 => Self::VoteReply { granted: reader.bool()? },
            tag => return Err(DecodeError::UnknownTag { what: "message", tag }),
        })
    }
}

impl fmt::Display for ElectionMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PreVote { last } => write!(f, "PreVote last={last}"),
            Self::Vote { last, is_transfer: false } => write!(f, "Vote last={last}"),
            Self::Vote { last, is_transfer: true } => write!(f, "Vote last={last} transfer"),
            Self::VoteReply { granted } => write!(f, "VoteReply granted={granted}"),
        }
    }
}
