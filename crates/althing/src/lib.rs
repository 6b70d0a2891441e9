//! Coordination primitives for distributed programs.
//!
#![doc = include_str!("../README.md")]

mod acquire;
mod althing;
mod background;
mod barrier;
mod boxed;
mod client;
// Shared with the command-line tool; not part of the documented API.
mod active_claim;
#[doc(hidden)]
pub mod clock;
mod election;
pub mod engine;
mod engines;
mod error;
mod group;
mod guard;
pub mod kv;
mod last_error;
mod lock;
mod observe;
mod owner;
mod reconcile;
#[cfg(feature = "services")]
pub mod services;
mod session;
mod session_pool;
mod shutdown;
// Shared with the command-line tool; not part of the documented API.
mod payload_updates;
#[doc(hidden)]
pub mod term;
#[cfg(feature = "transactions")]
pub mod transaction;
mod url;
mod watch;

pub use acquire::Acquire;
pub use althing::Althing;
pub use barrier::{Arrive, Barrier};
pub use election::{Election, Observer};
#[expect(deprecated, reason = "the former name stays available")]
pub use engine::Place;
pub use engine::{Kind, Member, Resource, Token};
pub use error::{Error, ErrorKind};
pub use group::Group;
pub use guard::Guard;
pub use kv::{Kv, KvWatch};
pub use lock::{Lock, RwLock, Semaphore};
pub use session::Loss;
pub use url::{EngineUrl, Host};
pub use watch::Watch;

// Former paths. A re-export cannot be deprecated, and a type alias would break `use Change::Set`.
#[doc(hidden)]
pub use kv::{Change, Entry, Write};
