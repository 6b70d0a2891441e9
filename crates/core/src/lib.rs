//! The basic types of Althing's state machines: ids, time, quorums, log records and write-gated
//! messages.
//!
//! A *machine* here is a deterministic value that takes inputs and returns outputs. It does no I/O
//! and has no clock, random source or thread. Time and seed are arguments, and the caller performs
//! all side effects. So the same machine runs in a server, in the simulator, in a model checker and
//! in a browser.
//!
//! This crate has no dependencies and needs no operating system.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

/// Makes `{:?}` print a type's short form, which keeps traces and assertions readable.
macro_rules! debug_as_display {
    ($type:ty) => {
        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

mod acceptance;
mod ballot;
pub mod codec;
mod configuration;
mod disk;
mod identity;
mod outbox;
mod persist_then_send;
mod planted;
mod quorum;
mod random;
mod record;
mod time;

pub use acceptance::{Acceptance, Acceptances};
pub use ballot::{Ballot, Index, LogId};
pub use configuration::{Change, ClusterIdentity, Configuration, InvalidChange};
pub use disk::{Disk, DiskError, DiskErrorKind, DiskFile};
pub use identity::{ClusterId, NodeId};
pub use outbox::{GatedMessage, Op, Outbox};
pub use persist_then_send::PersistThenSend;
pub use quorum::{Majority, Quorum, Voters};
pub use random::Random;
pub use record::{Entry, Payload, Record, decode_entries, encode_entries};
pub use time::Time;
