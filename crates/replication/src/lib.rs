//! Replicates your own state machine with Raft or Multi-Paxos. The log, snapshots, network, TLS and
//! membership are included. Implement [`StateMachine`], and open it as a [`Replicated`]:
//!
//! ```no_run
#![doc = include_str!("../examples/counter.rs")]
//! ```
//!
//! # Reading this crate
//!
//! `runtime` replicates any application: `driver.rs` calls the trait in `application.rs`, and
//! `peers/transport.rs` opens every connection to a peer. The files beside that folder run a user's
//! machine, starting with `applier.rs`. Its `apply` never runs on the consensus thread.

mod applier;
mod backup;
mod config;
mod error;
mod factory;
mod host;
mod log_clock;
mod members;
mod node_thread;
mod replicated;
#[doc(hidden)]
pub mod runtime;
mod snapshots;
mod stamps;
mod telemetry;

pub use althing_state_machine::{Context, Snapshot, StateMachine, digest};
pub use config::Config;
pub use error::{Error, ErrorKind};
pub use members::{Member, Status};
pub use replicated::Replicated;
#[doc(inline)]
pub use runtime::Consensus;
