//! Coordination primitives for distributed programs.
//!
#![doc = include_str!("../README.md")]

mod acquire;
mod active_claim;
mod althing;
mod background;
mod barrier;
mod client;
mod election;
mod group;
mod guard;
mod last_error;
mod lock;
mod observe;
mod owner;
mod payload_updates;
mod reconcile;
mod session;
mod session_pool;
mod shutdown;
mod watch;

#[cfg(feature = "jobs")]
pub mod jobs;
pub mod kv;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub mod outbox;
pub mod queue;
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub mod schema;
#[cfg(feature = "services")]
pub mod services;
#[cfg(feature = "transactions")]
pub mod transaction;

// Shared with the command-line tool; not part of the documented API.
#[doc(hidden)]
pub use althing_engine_api::clock;
#[doc(hidden)]
pub mod term;

#[doc(inline)]
pub use althing_engine_api::{EngineUrl, Error, ErrorKind, Host, engine};

pub use acquire::Acquire;
pub use althing::Althing;
pub use barrier::{Arrive, Barrier};
pub use election::{Election, Observer};
#[expect(deprecated, reason = "the former name stays available")]
pub use engine::Place;
pub use engine::{Kind, Member, Resource, Token};
pub use group::Group;
pub use guard::Guard;
pub use kv::{Kv, KvWatch};
pub use lock::{Lock, RwLock, Semaphore};
pub use queue::Queue;
pub use session::Loss;
pub use watch::Watch;

// Former paths. A re-export cannot be deprecated, and a type alias would break `use Change::Set`.
#[doc(hidden)]
pub use kv::{Change, Entry, Write};
