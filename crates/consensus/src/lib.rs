//! Consensus as deterministic state machines: a replicated log with [`raft`] or Multi-Paxos
//! ([`paxos`]) behind one trait, and single-decree Paxos in [`paxos::synod`].
//!
//! A [`Replica`] is one member of a group that agrees on a sequence of commands. The caller feeds
//! it inputs (messages, the time, proposals, completed writes) and drains its outputs into a
//! buffer. A replica does no I/O, reads no clock and starts no thread. Its only randomness comes
//! from its seed.
//!
//! ```
//! use std::time::Duration;
//! use althing_consensus::{Output, ProposalId, Replica, RecoveredState};
//! use althing_consensus::raft::{Options, Raft};
//! use althing_core::{Configuration, NodeId, Outbox, Time};
//!
//! let me = NodeId::new(1).expect("not zero");
//! let configuration = Configuration::of([me]);
//! let state = RecoveredState { configuration, ..RecoveredState::default() };
//! let mut replica = Raft::new(me, Options::default(), state, 42, Time::ZERO);
//! let mut outbox = Outbox::default();
//! let mut outputs = Vec::new();
//! let mut now = Time::ZERO;
//! let mut committed = 0;
//! while committed < 2 {
//!     // Wait for a message, a durable write or the deadline. Here there are only deadlines.
//!     now = replica.wake_at().max(now);
//!     replica.tick(now);
//!     replica.drain(now, &mut outputs);
//!     for output in outputs.drain(..) {
//!         match output {
//!             Output::Persist { op, records } => {
//!                 drop(records); // write them, sync, and then:
//!                 outbox.persisted(op);
//!                 replica.persisted(now, op);
//!             }
//!             Output::Send(message) => outbox.push(message),
//!             Output::Commit { to } => committed = to.0,
//!             Output::Leader { leader, .. } if leader == Some(me) => {
//!                 replica.propose(now, ProposalId(1), b"hello"[..].into()).expect("is leader");
//!             }
//!             _ => {}
//!         }
//!     }
//!     while let Some((to, message)) = outbox.pop() {
//!         println!("send {message} to {to}");
//!     }
//! }
//! ```
//!
//! References: "the paper" is Diego Ongaro and John Ousterhout, *In Search of an Understandable
//! Consensus Algorithm* (2014). "The thesis" is Diego Ongaro, *Consensus: Bridging Theory and
//! Practice* (2014).

mod contract;
mod error;
mod log;
pub mod paxos;
pub mod raft;
pub mod replication;

pub use contract::{
    Chunk, ChunkOutcome, MembershipStatus, Message, Output, Proposal, ProposalId, ReadId,
    RecoveredState, Replica, Role, Status, TransferOutcome,
};
pub use error::{ProposeError, ReadIndexError, ReconfigureError, TransferError};
pub use log::Log;
