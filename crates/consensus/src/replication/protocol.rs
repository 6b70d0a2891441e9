//! The traits through which Raft and Multi-Paxos customize the shared replication.

use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Ballot, Index, NodeId, Op, Time};

use super::{Body, Machine};

pub(crate) use sealed::Sealed;

mod sealed {
    /// Prevents other crates from implementing `Protocol`, which needs the machine's private parts.
    pub trait Sealed {}
}

/// The protocol-specific rules: how a leader is elected and when an entry is committed. The trait
/// is sealed.
///
/// An **epoch** identifies a leadership and is part of every message: the term in Raft, the ballot
/// in Multi-Paxos. A member that sees a higher epoch adopts it and never acts in a lower one again.
pub trait Protocol:
    Sealed + Clone + fmt::Debug + PartialEq + Eq + Send + Sync + Sized + 'static
{
    /// The protocol's name and encoding version.
    const NAME: &'static str;
    /// The letter that precedes the epoch when a message is displayed.
    const EPOCH_PREFIX: char;

    /// The messages between candidates and voters.
    type ElectionMessage: ElectionMessage;
    /// The protocol-specific state of a candidate after the pre-vote.
    type CandidateState: Clone + fmt::Debug + Send + Sync;

    /// Returns the epoch that belongs to a promise.
    fn epoch(promise: Ballot) -> Ballot;

    /// Appends an epoch to `writer`.
    fn encode_epoch(epoch: Ballot, writer: &mut Writer<'_>);

    /// Decodes an epoch.
    ///
    /// # Errors
    /// The bytes are not a valid epoch.
    fn decode_epoch(reader: &mut Reader<'_>) -> Result<Ballot, DecodeError>;

    /// Returns the pre-vote request, which raises no epoch (section 9.6 of the thesis). The
    /// response is [`Body::PreVoteReply`].
    fn pre_vote_request(machine: &Machine<Self>) -> Self::ElectionMessage;

    /// Starts a new epoch and requests votes for it.
    fn start_election(machine: &mut Machine<Self>, now: Time, is_transfer: bool);

    /// Handles an election message of the current epoch.
    fn handle_message(
        machine: &mut Machine<Self>,
        now: Time,
        from: NodeId,
        election: Self::ElectionMessage,
    );

    /// Called when the candidate has votes from an election quorum.
    fn on_election_quorum(machine: &mut Machine<Self>, now: Time);

    /// Called when the candidate's writes up to `op` are durable.
    fn persisted(machine: &mut Machine<Self>, now: Time, op: Op);

    /// Called when the follower's log matches the leader's up to `matched`.
    fn on_log_matched(machine: &mut Machine<Self>, matched: Index);

    /// Returns whether the leader may commit `reached`, given that a quorum has it.
    fn may_commit(machine: &Machine<Self>, reached: Index) -> bool;
}

/// A protocol's messages between candidates and voters.
pub trait ElectionMessage:
    Clone + fmt::Debug + fmt::Display + PartialEq + Eq + Send + Sync + Sized + 'static
{
    /// Returns whether this requests a vote or pre-vote outside a leadership transfer. A member
    /// with a live leader ignores such a message.
    fn is_disruptive(&self) -> bool;

    /// Returns whether this requests a vote, a promise or a pre-vote.
    fn is_vote_request(&self) -> bool;

    /// Returns the response to send if this message is from an old epoch.
    fn stale_epoch_reply<P: Protocol<ElectionMessage = Self>>(&self) -> Option<Body<P>>;

    /// Appends the tag and the content to `writer`.
    fn encode(&self, writer: &mut Writer<'_>);

    /// Decodes the content that follows `tag`.
    ///
    /// # Errors
    /// The tag is unknown or the content is invalid.
    fn decode(tag: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}
