//! Single-decree Paxos: a group agrees on one value despite crashes and message loss.
//!
//! There is one state machine for each role of the paper: [`Proposer`], [`Acceptor`] and
//! [`Learner`]. One process may play all three.
//!
//! | rule | implemented in |
//! |---|---|
//! | ballots are distinct (section 2.2) | [`Proposer::prepare`], and [`Ballot`] itself |
//! | P1a: accept unless a higher ballot was promised | [`Acceptor::accept`] |
//! | phase 1(b): promise, and report the highest accepted proposal | [`Acceptor::prepare`] |
//! | P2c: propose the value of the highest reported proposal | [`Proposer::on_promise`] |
//! | chosen: a quorum accepted the same ballot | [`Learner::on_accepted`] |
//! | promises and acceptances are durable (section 2.5) | [`PersistThenSend`] |
//!
//! There are two additions. First, a rejection includes the promised ballot, so the proposer can
//! skip past it (section 2.2 of the paper permits this). Second, a proposal is a [`Change`] of the
//! value that may already be chosen. [`Decide`] keeps that value, as in the paper. Other changes
//! turn the group into a mutable [`register`] without a log (Denis Rystsov, *CASPaxos: Replicated
//! State Machines without logs*, 2018).
//!
//! ```
//! use althing_consensus::paxos::synod::{Acceptor, Decide, Learner, Proposer};
//! use althing_core::{Majority, NodeId};
//!
//! let [a, b, c] = [1, 2, 3].map(|number| NodeId::new(number).expect("not zero"));
//! let group = Majority::new([a, b, c]);
//! let mut acceptors = [a, b, c].map(|node| (node, Acceptor::default()));
//! let mut proposer = Proposer::new(a, group.clone(), 0);
//! let mut learner = Learner::new(group);
//!
//! // Phase one. Each response is sent once the state that it depends on is durable.
//! let prepare = proposer.prepare(Decide("blue")).written();
//! let mut accept = None;
//! for (node, acceptor) in &mut acceptors {
//!     let promise = acceptor.prepare(prepare).expect("no competing ballot").written();
//!     accept = accept.or(proposer.on_promise(*node, promise).expect("Decide never fails"));
//! }
//! // Phase two.
//! let accept = accept.expect("all promised");
//! let mut chosen = None;
//! for (node, acceptor) in &mut acceptors {
//!     let accepted = acceptor.accept(accept.clone()).expect("no competing ballot").written();
//!     chosen = chosen.or(learner.on_accepted(*node, accepted));
//! }
//! assert_eq!(chosen, Some("blue"));
//! ```

mod acceptor;
mod change;
mod learner;
mod proposer;
pub mod register;

pub use acceptor::{Acceptor, Refused};
pub use change::{Change, Decide};
pub use learner::Learner;
pub use proposer::{Bug, Proposer};

pub use althing_core::PersistThenSend;

use althing_core::Ballot;

/// Phase 1(a): requests a promise for this ballot and the last accepted proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Prepare(pub Ballot);

/// Phase 1(b): the response to a [`Prepare`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promise<V> {
    /// The promised ballot.
    pub ballot: Ballot,
    /// The acceptor's last accepted proposal, if any.
    pub accepted: Option<Accept<V>>,
}

/// Phase 2(a): a proposal. An acceptor also stores its accepted proposal in this form.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Accept<V> {
    /// The proposal number.
    pub ballot: Ballot,
    /// The proposed value.
    pub value: V,
}

/// Phase 2(b): the response to an [`Accept`], sent to its proposer and to all learners.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Accepted<V> {
    /// The ballot of the accepted proposal.
    pub ballot: Ballot,
    /// The accepted value.
    pub value: V,
}
