//! Atomic commit protocols as deterministic state machines.
//!
//! Each party of a transaction takes inputs ([`Party::receive`], [`Party::time_out`]) and returns a
//! [`Step`]: a record to persist, and the messages to send once it is durable. The crate does no
//! I/O, reads no clock and starts no thread.
//!
//! | protocol | if the coordinator fails | cost |
//! |---|---|---|
//! | [`two_phase`] | in-doubt participants block | lowest |
//! | [`three_phase`], Skeen's | continues; unsafe in a network partition | one more round |
//! | [`three_phase`] by quorum | a majority continues | one more round |
//! | [`paxos_commit`] | a majority of the acceptors continues | the acceptors' writes |
//! | [`tcc`], [`saga`] | they wait, but hold no locks | intermediate states are visible |
//!
//! The properties of atomic commitment (Bernstein, Hadzilacos and Goodman, *Concurrency Control and
//! Recovery in Database Systems*, 1987, section 7.3):
//! - AC1: all parties that decide reach the same decision.
//! - AC2: no party reverses its decision.
//! - AC3: commit requires a yes vote from every participant.
//! - AC4: if all vote yes and nothing fails, the decision is commit.
//! - AC5: all parties decide once failures stop for long enough.
//!
//! ```
//! use althing_atomic_commit::two_phase::{Coordinator, Message, Record};
//! use althing_atomic_commit::{Decision, Party as _, Vote};
//! use althing_core::NodeId;
//!
//! let [bank, shop] = [1, 2].map(|number| NodeId::new(number).expect("not zero"));
//! let mut coordinator = Coordinator::new([bank, shop], None);
//! let requests = coordinator.begin().written();
//! assert_eq!(requests, [(bank, Message::Prepare), (shop, Message::Prepare)]);
//!
//! let _ = coordinator.receive(bank, Message::Vote(Vote::Yes));
//! let step = coordinator.receive(shop, Message::Vote(Vote::Yes));
//! // This record is the commit point. It is persisted before the decision is sent.
//! assert_eq!(step.state(), &Some(Record::Commit([bank, shop].into())));
//! let commit = Message::Decide(Decision::Commit);
//! assert_eq!(step.written(), [(bank, commit.clone()), (shop, commit)]);
//! ```

mod party;
pub mod paxos_commit;
pub mod planted;
pub mod saga;
pub mod tcc;
pub mod three_phase;
pub mod two_phase;

pub use party::{Decision, Party, Step, Vote};
