//! Coordination primitives for distributed programs.
//!
#![doc = include_str!("../README.md")]

mod althing;

#[cfg(feature = "gossip")]
pub mod gossip;
#[cfg(feature = "health")]
pub mod health;
#[cfg(feature = "jobs")]
pub mod jobs;
pub mod kv;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub mod outbox;
pub mod queue;
pub mod resolver;
#[cfg(feature = "schedules")]
pub mod schedule;
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub mod schema;
#[cfg(feature = "services")]
pub mod services;
#[cfg(feature = "share")]
pub mod share;
pub mod tasks;
#[cfg(feature = "transactions")]
pub mod transaction;
pub mod work;

// Shared with the command-line tool; not part of the documented API.
#[doc(hidden)]
pub use althing_client::observe::next_store_full_error;
#[doc(hidden)]
pub use althing_client::term;
#[doc(hidden)]
pub use althing_engine_api::{backoff, clock};

#[doc(inline)]
pub use althing_engine_api::{EngineUrl, Error, ErrorKind, Host, PasswordSource, engine};
#[cfg(feature = "etcd")]
#[doc(inline)]
pub use althing_engines::etcd::cluster;

pub use althing::Althing;
pub use althing_client::{
    Acquire, Arrive, AsClient, Barrier, Client, Election, Group, Guard, Lock, Loss, Observer,
    RwLock, Semaphore, Watch,
};
pub use engine::{Kind, Member, Page, Resource, Token};
#[cfg(feature = "gossip")]
pub use gossip::Gossip;
pub use kv::{Kv, KvWatch};
pub use queue::Queue;
