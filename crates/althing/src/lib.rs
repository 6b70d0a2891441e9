//! Coordination for programs that run on more than one machine.
//!
#![doc = include_str!("../README.md")]

mod acquire;
mod althing;
mod background;
mod barrier;
mod boxed;
mod client;
pub mod clock;
mod election;
pub mod engine;
mod engines;
mod error;
mod group;
mod guard;
mod kv;
mod lock;
mod loose_ends;
mod observe;
mod owner;
mod presence;
#[cfg(feature = "services")]
pub mod services;
mod session;
mod sessions;
mod shutdown;
pub mod term;
#[cfg(feature = "transactions")]
pub mod transaction;
mod url;
mod watch;
mod words;

pub use acquire::Acquire;
pub use althing::Althing;
pub use barrier::Barrier;
pub use election::{Election, Observer};
#[expect(deprecated, reason = "the former name stays available")]
pub use engine::Place;
pub use engine::{Entry, Member, Token, Write};
pub use error::{Error, ErrorKind};
pub use group::Group;
pub use guard::Guard;
pub use kv::{Change, Kv, KvWatch};
pub use lock::{Lock, RwLock, Semaphore};
pub use session::Loss;
pub use url::{EngineUrl, Host};
pub use watch::Watch;
