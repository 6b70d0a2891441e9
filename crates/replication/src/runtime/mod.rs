//! The runtime: driver, log, snapshots, peers, TLS, identity, membership and reads.
//!
//! It runs any [`Application`]. Althing's server is one, and a user's machine is another. This
//! module is no stable interface.
//!
//! # Threads
//! - **consensus**: a single-threaded runtime for the driver and the peer connections.
//! - **log**: writes and syncs the write-ahead log, using group commit.
//! - **snapshots**: writes and reads snapshots without delaying the log.

mod application;
mod clock;
mod cluster_identity;
pub mod connection_limit;
mod consensus;
mod corruption_check;
mod driver;
mod error;
mod forwarded;
mod handle;
pub mod initial_settings;
pub mod listener_set;
mod log_thread;
pub mod members;
pub mod metrics;
mod names;
pub mod pace;
mod peer_positions;
mod peers;
mod probes;
mod proposals;
mod proposed_command;
mod reads;
pub mod recovery;
pub mod restore;
mod rivalry;
mod settings;
mod slowness;
mod snapshots;
mod startup;
pub mod succession;
#[cfg(test)]
mod tests;
pub mod tls;
mod wiring;

use std::hash::{BuildHasher, Hasher, RandomState};

pub use application::{Application, Context, Frozen, Sink, Standing, Verdict};
pub use clock::Clock;
pub use consensus::Consensus;
pub use driver::{Progress, Requests};
pub use error::{NodeError, RequestError, UnknownCommand};
pub use forwarded::ForwardedRequests;
pub use handle::{Handle, Host, ReplicaState, Request, RequestSender, Responder};
pub use names::Names;
pub use peers::{NodeIdentity, OtherProtocol, PlainText, Transport};
pub use proposals::Proposals;
pub use proposed_command::ProposedCommand;
pub use rivalry::{find_serving_peer, require_no_rival};
pub use settings::{MemberAddress, Settings, SettingsError};
pub use slowness::Slowness;
pub use startup::ask_peers;
pub use wiring::{Runtime, Stopping};

/// Returns a non-cryptographic random number for election timeouts, salts and IDs.
pub fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
