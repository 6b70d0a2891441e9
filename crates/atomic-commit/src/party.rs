//! The `Party` trait that the commit protocols implement, and their shared types.

use std::fmt;

use althing_core::{NodeId, PersistThenSend};

/// One party of one transaction: a coordinator, participant or acceptor.
pub trait Party: Sized {
    /// The state that must survive a crash.
    type Record;
    /// The protocol's messages.
    type Message;

    /// Starts the protocol if this party is the initiator. Called once.
    fn begin(&mut self) -> Step<Self>;

    /// Handles a message. Messages may be lost, duplicated or delayed. Unexpected messages are
    /// ignored.
    fn receive(&mut self, from: NodeId, message: Self::Message) -> Step<Self>;

    /// Handles a timeout. The caller chooses its length and repeats the call while there is no
    /// decision.
    fn time_out(&mut self) -> Step<Self>;

    /// Returns the decision, if this party knows it. Valid once the last step's record is durable.
    fn decision(&self) -> Option<Decision>;

    /// Returns whether the party has unfinished work and needs [`time_out`](Self::time_out) calls.
    fn is_waiting(&self) -> bool {
        self.decision().is_none()
    }

    /// Returns this party as it recovers from a crash, given its last durable record, if any.
    #[must_use]
    fn restart(&self, record: Option<Self::Record>) -> Self;
}

/// The result of an input: an optional record that replaces the previous one, and the messages to
/// send once it is durable. The messages may also depend on earlier records, so the caller must
/// process steps in order.
pub type Step<P> =
    PersistThenSend<Option<<P as Party>::Record>, Vec<(NodeId, <P as Party>::Message)>>;

/// Returns a step that only sends messages.
pub(crate) const fn send<R, M>(
    messages: Vec<(NodeId, M)>,
) -> PersistThenSend<Option<R>, Vec<(NodeId, M)>> {
    PersistThenSend::new(None, messages)
}

/// Returns a step that persists `record` before it sends the messages.
pub(crate) const fn write<R, M>(
    record: R,
    messages: Vec<(NodeId, M)>,
) -> PersistThenSend<Option<R>, Vec<(NodeId, M)>> {
    PersistThenSend::new(Some(record), messages)
}

/// Addresses a copy of `message` to each node.
pub(crate) fn to_all<'a, M: Clone>(
    nodes: impl IntoIterator<Item = &'a NodeId>,
    message: &M,
) -> Vec<(NodeId, M)> {
    nodes.into_iter().map(|node| (*node, message.clone())).collect()
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Decision {
    /// All of the transaction's changes take effect.
    Commit,
    /// None of the transaction's changes take effect.
    Abort,
}

/// A participant's vote in the prepare phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Vote {
    /// The participant is prepared and can commit even after a crash.
    Yes,
    /// The participant made no changes and skips the second phase.
    ReadOnly,
    /// The participant cannot commit and has rolled back.
    No,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Commit => "commit",
            Self::Abort => "abort",
        })
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Yes => "yes",
            Self::ReadOnly => "read-only",
            Self::No => "no",
        })
    }
}
