//! The Althing server.
//!
//! A [`Node`] drives a [`Replica`](althing_consensus::Replica), a
//! [`Keyspace`](althing_keyspace::Keyspace) and a [`Store`](althing_storage::Store), and serves the
//! etcd API. This crate supplies the async runtime, the sockets and the clock. The pure state
//! machines in those crates decide who leads, what is committed and what a command does.
//!
//! # Threads
//! - **consensus**: a single-threaded runtime for the driver and the peer connections. It also
//!   serves clients unless they have separate threads, because a thread switch costs more than most
//!   requests.
//! - **log**: writes and syncs the write-ahead log, using group commit.
//! - **snapshots**: writes and reads snapshots without delaying the log.
//!
//! The path of a put on the leader: client socket → [`Handle::propose`] → driver → log thread and
//! peers in parallel → driver, once a quorum has stored it → keyspace → client.

mod background;
pub mod backup;
mod client_server;
mod clock;
mod cluster_identity;
mod compacted_hash;
mod connection_limit;
mod consensus;
mod corruption_check;
pub mod data_folder;
mod driver;
mod exposure;
mod forwarded;
mod handle;
mod initial_auth;
mod initial_settings;
mod known_commands;
mod leases;
mod life;
mod listener_set;
mod log_thread;
mod members;
pub mod metrics;
mod node;
mod offline_backup;
mod operation_counts;
mod options;
mod pace;
mod peer_positions;
mod peers;
mod pem;
mod planted;
mod probes;
mod proposals;
mod proposed_command;
mod reads;
mod recovery;
mod renewal;
mod retention;
mod settings;
mod slowness;
mod snapshots;
mod space_alarm;
mod tls;
mod tokens;
mod watches;

pub mod client;

pub use althing_storage::OpenError;
pub use client_server::recommended_client_threads;
pub use consensus::Consensus;
pub use exposure::{Exposure, MissingProtection, Protection, is_loopback};
pub use handle::{Applied, Handle, MemberStatus, NodeState, RequestError, Status};
pub use initial_settings::{has_data, has_initial_settings};
pub use known_commands::UnknownCommand;
pub use listener_set::Socket;
pub use members::{ChangeOrTransferError, MemberChangeRejection, NewMember};
pub use metrics::Metrics;
pub use node::{AdditionalListeners, Listeners, Node, NodeError, Sockets, Startup};
pub use offline_backup::{OfflineBackupError, backup_offline};
pub use options::Options;
pub use peers::OtherProtocol;
pub use retention::Retention;
pub use settings::{MemberAddress, Settings, SettingsError};
pub use tls::{AllowedNames, TlsError, TlsFiles, TlsPolicy, tls_problems};

#[cfg(test)]
mod tests {
    pub(crate) fn node(number: u64) -> althing_core::NodeId {
        althing_core::NodeId::new(number).expect("not zero")
    }
}
