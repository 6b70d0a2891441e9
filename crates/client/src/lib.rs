//! The connection to an engine, with its locks and keys. All other subjects work on a [`Client`].
//!
//! Every grant has a fencing token. The crate knows the engines only by their traits.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.
//!
//! # Reading this crate
//!
//! The contract of a lock is `engine/access.rs` of `althing-engine-api`. `locks/active_claim.rs`
//! waits for a grant, and `session.rs` renews its lease. `reconcile.rs` compares the claims with
//! the server's at each renewal.

mod background;
mod client;
pub mod kv;
mod last_error;
mod locks;
pub mod observe;
#[cfg(feature = "route")]
pub mod route;
mod shutdown;
pub mod term;
mod weaknesses;

pub use althing_engine_api::support::logging;
pub use client::{AsClient, Client};
pub use kv::{Kv, KvWatch};
pub use locks::{
    Acquire, Arrive, Barrier, Election, Group, Guard, Lock, Loss, Observer, RwLock, Semaphore,
    Watch,
};
pub use weaknesses::is_accepted;
