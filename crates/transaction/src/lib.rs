//! Two-phase commit, the barrier and the outbox: all that runs in an application's own database.
//!
//! No subject below this one names a driver.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.
//!
//! # Reading this crate
//!
//! `transaction/commit.rs` commits a transaction, and `sweep.rs` beside it recovers one.
//! `outbox/relay.rs` moves rows to queues, and is the only subject that connects to an engine by
//! itself: to the database of its outbox.

#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub mod outbox;
#[cfg(feature = "transactions")]
pub mod transaction;
