//! Locks, semaphores, elections, groups and barriers. Each is a claim in a wait queue.
//!
//! [`acquire`] builds a claim, [`active_claim`] waits for its admission, and a [`guard`] holds it.
//! A [`session`] renews the lease that its claims share.

mod acquire;
mod active_claim;
mod barrier;
mod context;
mod election;
mod group;
mod guard;
mod lock;
mod own_claims;
mod owner;
mod payload_updates;
mod reconcile;
mod removals;
mod session;
mod session_pool;
mod watch;

pub use acquire::Acquire;
pub use barrier::{Arrive, Barrier};
pub(crate) use context::LockContext;
pub use election::{Election, Observer};
pub use group::Group;
pub use guard::Guard;
pub use lock::{Lock, RwLock, Semaphore};
pub use session::Loss;
pub use watch::Watch;
