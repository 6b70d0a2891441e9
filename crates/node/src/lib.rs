//! The Althing server.
//!
//! A [`Node`] replicates a [`Keyspace`](althing_keyspace::Keyspace) with the runtime of
//! [`althing_replication`], and serves the etcd API. Clients are served on the consensus thread
//! unless they have separate threads, because a thread switch costs more than most requests.
//!
//! The path of a put on the leader: client socket → [`Handle::propose`] → driver → log thread and
//! peers in parallel → driver, once a quorum has stored it → keyspace → client.
//!
//! # Reading this crate
//!
//! `node/startup.rs` starts a node, and every listener reads `life.rs`. `application` is the
//! keyspace as the runtime sees it. `docs/internals/server.md` follows a write and a read.

mod application;
mod background;
pub mod backup;
mod client_server;
mod compacted_hash;
pub mod data_folder;
mod exposure;
mod handle;
mod initial_auth;
mod initial_settings;
mod known_commands;
mod leases;
mod life;
mod members;
pub mod metrics;
mod node;
mod offline_backup;
mod operation_counts;
mod options;
mod planted;
mod renewal;
mod retention;
mod settings;
mod space_alarm;
mod tls;
mod tokens;
mod watches;

pub mod client;

pub use althing_replication::runtime::listener_set::Socket;
pub use althing_replication::runtime::members::NewMember;
pub use althing_replication::runtime::tls::{AllowedNames, TlsError, TlsFiles, TlsPolicy};
pub use althing_replication::runtime::{
    Consensus, MemberAddress, NodeError, OtherProtocol, SettingsError, UnknownCommand,
};
pub use althing_storage::OpenError;
pub use client_server::recommended_client_threads;
pub use exposure::{Exposure, MissingProtection, Protection, is_loopback};
pub use handle::{Applied, Handle, MemberStatus, NodeState, RequestError, Status};
pub use initial_settings::{has_data, has_initial_settings};
pub use members::{ChangeOrTransferError, MemberChangeRejection};
pub use metrics::Metrics;
pub use node::{AdditionalListeners, Listeners, Node, Sockets, Startup};
pub use offline_backup::{OfflineBackupError, backup_offline};
pub use options::Options;
pub use retention::Retention;
pub use settings::Settings;
pub use tls::tls_problems;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use althing_core::{ClusterId, NodeId};

    use crate::Consensus;
    use crate::handle::{NodeInfo, TimeLimits};

    pub(crate) fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    pub(crate) fn node_info() -> NodeInfo {
        NodeInfo {
            options: crate::Options::default(),
            cluster: ClusterId(1),
            node: NodeId::new(1).expect("not zero"),
            name: "only".to_owned(),
            consensus: Consensus::Raft,
            initial_members: BTreeMap::new(),
            quota_bytes: 1 << 20,
            limits: TimeLimits {
                timeout: Duration::from_secs(60),
                lease_seconds_min: 1,
                token_ttl: Duration::from_secs(300),
            },
        }
    }
}
