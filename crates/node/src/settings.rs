//! The settings of a node.

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use althing_core::{ClusterId, NodeId, Voters};
use althing_replication::runtime::tls::{TlsFiles, TlsPolicy};
use althing_replication::runtime::{self, Consensus, MemberAddress, NodeIdentity, SettingsError};
use zeroize::Zeroizing;

use crate::client::{AllowedOrigins, Limits, TokenSettings};
use crate::data_folder::locate;
use crate::handle::{NodeInfo, TimeLimits};
use crate::options::Options;
use crate::retention::Retention;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The member name of this node. Unless the node joins, it must appear in `members`.
    pub name: String,
    /// The data folder for the log and snapshots. It is created if it does not exist.
    pub data: PathBuf,
    /// The client URLs to advertise in the member list.
    pub advertise_client: Vec<String>,
    /// The initial cluster, including this node. Addresses in the replicated configuration later
    /// take precedence.
    pub members: Vec<MemberAddress>,
    /// Whether the operator has listed other members, although `members` came from the data folder.
    /// A node that was restored as a cluster of one, and still is one, then refuses to start.
    /// Default `false`.
    pub expects_peers: bool,
    /// Peer addresses of a running cluster to join, as `host:port`. `members` must then be empty. A
    /// new node waits until it has been added to that cluster. Default: empty, which bootstraps a
    /// new cluster.
    pub join: Vec<String>,
    /// The peer address that a joining node advertises, as `host:port`.
    pub advertise_peer: String,
    /// Distinguishes clusters whose members have the same names.
    pub cluster_token: String,
    /// The consensus protocol, which must be the same on all members. Default: Raft.
    pub consensus: Consensus,
    /// Number of voters that must store a write before it commits. A smaller write quorum needs a
    /// larger election quorum. It must be the same on all initial members and cannot be changed. A
    /// joining node learns it from the cluster. Default `None`: a majority.
    pub write_quorum: Option<NonZero<u8>>,
    /// Minimum time without a leader before a follower starts an election. The actual timeout is
    /// random, up to twice as long. Default 1 s.
    pub election_timeout: Duration,
    /// Interval between the leader's heartbeats, at most a fifth of the election timeout. Default
    /// 100 ms.
    pub heartbeat_interval: Duration,
    /// Enables lease reads. The value is the maximum clock drift of any member, in parts per
    /// million. The leader holds its lease while enough members with this setting have recently
    /// received its heartbeats. Stale reads are possible beyond that drift, for example if a
    /// machine is suspended. Default `None`: a round of messages confirms each read.
    pub lease_drift: Option<u32>,
    /// Maximum memory size of the keyspace in bytes. Default 2 GiB.
    pub quota_bytes: u64,
    /// How much key history automatic compaction keeps. Default: one hour.
    pub retention: Retention,
    /// Number of applied entries that triggers a snapshot. Default 1,000,000.
    pub snapshot_entries: u64,
    /// Applied bytes that trigger a snapshot. For a larger keyspace, the threshold is the keyspace
    /// size, up to eight times this value. Default 64 MiB.
    pub snapshot_bytes: u64,
    /// Interval of the corruption check, which compares the members' state hashes after a write.
    /// Default 10 min.
    pub corrupt_check_time: Duration,
    /// Maximum time that a request waits for its result. Default 4.5 s, so that clients with the
    /// common 5 s timeout still receive the error.
    pub request_timeout: Duration,
    /// Number of threads for client connections. Zero uses the consensus thread, which is cheapest.
    /// Separate threads keep heavy reads away from consensus. TLS always uses at least one, because
    /// handshakes would delay heartbeats. Default 0. A dedicated server should use
    /// [`recommended_client_threads`](crate::recommended_client_threads).
    pub client_threads: usize,
    /// The kind of authentication token. Default: simple tokens that expire after five idle
    /// minutes.
    pub tokens: TokenSettings,
    /// TLS files for client connections. Default: no TLS.
    pub client_tls: Option<TlsFiles>,
    /// Enables authentication from the first start. Unless it is already enabled, the node adds the
    /// user `root` with this password before it serves clients. Default `None`: all clients have
    /// full access until authentication is enabled.
    pub root_password: Option<Zeroizing<String>>,
    /// TLS files for peer connections. All members or none must use TLS, and a CA is required. Any
    /// holder of a member certificate from that CA can act as any member. Default: no TLS.
    pub peer_tls: Option<TlsFiles>,
    /// Restrictions on `client_tls` and `peer_tls`. Default: none.
    pub tls_policy: TlsPolicy,
    /// Resource limits and timeouts for clients.
    pub limits: Limits,
    /// The browser origins that may call the client API. Default: none.
    pub allowed_origins: AllowedOrigins,
}

impl Settings {
    /// Creates the settings of an initial member, with defaults for all other fields.
    pub fn new(
        name: impl Into<String>,
        data: impl Into<PathBuf>,
        members: Vec<MemberAddress>,
    ) -> Self {
        let defaults = runtime::Settings::new(name, data, members);
        Self {
            name: defaults.name,
            data: defaults.data,
            advertise_client: Vec::new(),
            members: defaults.members,
            expects_peers: defaults.expects_peers,
            join: defaults.join,
            advertise_peer: defaults.advertise_peer,
            cluster_token: defaults.cluster_token,
            consensus: defaults.consensus,
            write_quorum: defaults.write_quorum,
            election_timeout: defaults.election_timeout,
            heartbeat_interval: defaults.heartbeat_interval,
            lease_drift: defaults.lease_drift,
            quota_bytes: 2 << 30,
            retention: Retention::Time(Duration::from_secs(3600)),
            snapshot_entries: defaults.snapshot_entries,
            snapshot_bytes: defaults.snapshot_bytes,
            corrupt_check_time: defaults.corrupt_check_time,
            request_timeout: defaults.request_timeout,
            client_threads: 0,
            tokens: TokenSettings::default(),
            client_tls: None,
            root_password: None,
            peer_tls: defaults.peer_tls,
            tls_policy: TlsPolicy::default(),
            limits: Limits::default(),
            allowed_origins: AllowedOrigins::default(),
        }
    }

    /// Validates the settings without any I/O.
    ///
    /// # Errors
    /// See [`SettingsError`].
    pub fn validate(&self) -> Result<(), SettingsError> {
        self.for_runtime().validate()
    }

    /// Whether `write_quorum` is valid for an initial cluster of size `members`.
    pub const fn is_valid_write_quorum(members: usize, write_quorum: NonZero<u8>) -> bool {
        Voters::is_valid_write_quorum(members, write_quorum)
    }

    /// Derives the cluster ID from the token, the member names and the write quorum. All members
    /// compute it independently, and address changes do not affect it. Members with different write
    /// quorums get different IDs, because together they could lose writes.
    pub fn cluster_id(&self) -> ClusterId {
        self.for_runtime().cluster_id()
    }

    /// Derives the member ID of the initial member called `name`.
    pub fn node_id(&self, name: &str) -> NodeId {
        self.for_runtime().node_id(name)
    }

    pub(crate) fn for_runtime(&self) -> runtime::Settings {
        runtime::Settings {
            expects_peers: self.expects_peers,
            join: self.join.clone(),
            advertise_peer: self.advertise_peer.clone(),
            cluster_token: self.cluster_token.clone(),
            consensus: self.consensus,
            write_quorum: self.write_quorum,
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            lease_drift: self.lease_drift,
            snapshot_entries: self.snapshot_entries,
            snapshot_bytes: self.snapshot_bytes,
            corrupt_check_time: self.corrupt_check_time,
            request_timeout: self.request_timeout,
            peer_tls: self.peer_tls.clone(),
            ..runtime::Settings::new(&self.name, locate(&self.data), self.members.clone())
        }
    }

    pub(crate) fn node_info(&self, NodeIdentity { cluster, node }: NodeIdentity) -> NodeInfo {
        // As in etcd, the minimum lease TTL is 1.5 election timeouts, rounded up to seconds.
        let seconds_min = (self.election_timeout * 3 / 2).as_secs_f64().ceil();
        NodeInfo {
            cluster,
            node,
            name: self.name.clone(),
            consensus: self.consensus,
            initial_members: self.for_runtime().initial_members(),
            quota_bytes: self.quota_bytes,
            options: Options::default(),
            limits: TimeLimits {
                token_ttl: self.tokens.ttl(),
                timeout: self.request_timeout,
                lease_seconds_min: (seconds_min as i64).max(1),
            },
        }
    }
}
