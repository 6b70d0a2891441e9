//! The settings of a node, their validation, and the IDs derived from them.

use std::collections::BTreeMap;
use std::hash::Hasher as _;
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use althing_consensus::replication;
use althing_core::{ClusterId, NodeId, Voters};

use crate::runtime::consensus::Consensus;
use crate::runtime::members::MemberInfo;
use crate::runtime::names::Names;
use crate::runtime::peers::NodeIdentity;
use crate::runtime::tls::TlsFiles;

/// The settings of the runtime. Those of the server have the same names, and describe each.
#[derive(Clone, Debug)]
pub struct Settings {
    pub name: String,
    pub data: PathBuf,
    pub members: Vec<MemberAddress>,
    pub expects_peers: bool,
    pub join: Vec<String>,
    pub advertise_peer: String,
    pub cluster_token: String,
    pub names: Names,
    pub consensus: Consensus,
    pub write_quorum: Option<NonZero<u8>>,
    pub election_timeout: Duration,
    pub heartbeat_interval: Duration,
    pub lease_drift: Option<u32>,
    pub snapshot_entries: u64,
    pub snapshot_bytes: u64,
    /// The log that stays before a snapshot, for slow followers.
    pub keep_bytes: usize,
    pub corrupt_check_time: Duration,
    pub request_timeout: Duration,
    pub peer_tls: Option<TlsFiles>,
}

/// The name and peer address of an initial member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAddress {
    /// The member name, unique in the cluster.
    pub name: String,
    /// The peer address, as `host:port`.
    pub peer: String,
}

/// A validation error in the settings. The node did not start and changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The initial cluster does not contain this node.
    #[error("the initial cluster has no member named {name:?}; its members are {members}")]
    NotAMember {
        /// The name of this node.
        name: String,
        /// The names in the initial cluster, separated by commas.
        members: String,
    },
    /// Two initial members have the same name.
    #[error("the initial cluster lists {name:?} twice")]
    DuplicateName {
        /// The duplicate name.
        name: String,
    },
    /// A joining node has bootstrap settings, or has no advertised peer address.
    #[error(
        "a node that joins a cluster needs an advertised peer address, and must not set an \
         initial cluster or a write quorum"
    )]
    InvalidJoinSettings,
    /// The write quorum is too small or too large for the initial cluster.
    #[error(
        "invalid write quorum of {wanted} for {members} members: it must be at least 2, and \
         less than all members if there are 3 or more"
    )]
    InvalidWriteQuorum {
        /// The configured write quorum.
        wanted: u8,
        /// The number of initial members.
        members: usize,
    },
    /// A member name or peer URL exceeds the size limit.
    #[error("a name or an address in the initial cluster is longer than {max} bytes")]
    TooLong {
        /// The limit in bytes.
        max: usize,
    },
    /// The election timeout is shorter than five heartbeat intervals, which would cause needless
    /// elections.
    #[error(
        "the election timeout of {election:?} is shorter than five heartbeat intervals of \
         {heartbeat:?}"
    )]
    ElectionTimeoutTooShort {
        /// The rejected election timeout.
        election: Duration,
        /// The heartbeat interval.
        heartbeat: Duration,
    },
}

impl Settings {
    /// Creates the settings of an initial member, with defaults for all other fields.
    pub fn new(
        name: impl Into<String>,
        data: impl Into<PathBuf>,
        members: Vec<MemberAddress>,
    ) -> Self {
        Self {
            name: name.into(),
            data: data.into(),
            members,
            expects_peers: false,
            join: Vec::new(),
            advertise_peer: String::new(),
            cluster_token: "althing".to_owned(),
            names: Names::default(),
            consensus: Consensus::default(),
            write_quorum: None,
            election_timeout: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(100),
            lease_drift: None,
            snapshot_entries: 1_000_000,
            snapshot_bytes: 64 << 20,
            keep_bytes: replication::Options::default().keep_bytes,
            corrupt_check_time: Duration::from_secs(600),
            request_timeout: Duration::from_millis(4500),
            peer_tls: None,
        }
    }

    /// Validates the settings without any I/O.
    ///
    /// # Errors
    /// See [`SettingsError`].
    pub fn validate(&self) -> Result<(), SettingsError> {
        self.check_members()?;
        let is_long = |member: &MemberAddress| {
            member.name.len().max(self.peer_url(&member.peer).len()) > MemberInfo::STRING_SIZE_MAX
        };
        if self.members.iter().any(is_long) {
            return Err(SettingsError::TooLong { max: MemberInfo::STRING_SIZE_MAX });
        }

        let election = self.election_timeout;
        let heartbeat = self.heartbeat_interval;
        if election < heartbeat * 5 {
            return Err(SettingsError::ElectionTimeoutTooShort { election, heartbeat });
        }
        Ok(())
    }

    /// Derives the cluster ID from the token, the member names and the write quorum. All members
    /// compute it independently, and address changes do not affect it. Members with different write
    /// quorums get different IDs, because together they could lose writes.
    pub fn cluster_id(&self) -> ClusterId {
        let mut names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        names.insert(0, &self.cluster_token);
        let quorum = self.write_quorum.map(|count| format!("\0write quorum {count}"));
        names.extend(quorum.as_deref());
        ClusterId(fingerprint(&names))
    }

    /// Derives the member ID of the initial member called `name`.
    pub fn node_id(&self, name: &str) -> NodeId {
        node_id_of(&[&self.cluster_token, name])
    }

    fn check_members(&self) -> Result<(), SettingsError> {
        if !self.join.is_empty() {
            let is_clear = self.members.is_empty()
                && self.write_quorum.is_none()
                && !self.advertise_peer.is_empty();
            return if is_clear { Ok(()) } else { Err(SettingsError::InvalidJoinSettings) };
        }

        let mut names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(SettingsError::DuplicateName { name: pair[0].to_owned() });
        }
        if !names.contains(&self.name.as_str()) {
            let members = names.join(", ");
            return Err(SettingsError::NotAMember { name: self.name.clone(), members });
        }
        self.check_write_quorum()
    }

    fn check_write_quorum(&self) -> Result<(), SettingsError> {
        let members = self.members.len();
        match self.write_quorum.filter(|count| !Voters::is_valid_write_quorum(members, *count)) {
            Some(wanted) => {
                Err(SettingsError::InvalidWriteQuorum { wanted: wanted.get(), members })
            }
            None => Ok(()),
        }
    }

    /// Returns the cluster and member ID of an initial member. The hash of a restored `backup`
    /// changes the cluster ID. Otherwise, restored and unrestored members could mistake their
    /// different logs for the same one.
    pub fn identity(&self, backup: Option<u64>) -> NodeIdentity {
        let configured_cluster_id = self.cluster_id();
        let cluster = backup.map_or(configured_cluster_id, |backup| {
            ClusterId(fingerprint(&[&configured_cluster_id.to_string(), &format!("{backup:x}")]))
        });
        NodeIdentity { cluster, node: self.node_id(&self.name) }
    }

    /// Returns what a handshake says that this node speaks.
    pub(crate) fn named_protocol(&self) -> String {
        self.names.after(self.consensus.wire_protocol())
    }

    /// Returns the peer URL for `host:port`.
    pub(crate) fn peer_url(&self, address: &str) -> String {
        let scheme = if self.peer_tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Returns the metadata of the initial members by ID.
    pub fn initial_members(&self) -> BTreeMap<NodeId, MemberInfo> {
        let info = |member: &MemberAddress| MemberInfo {
            name: member.name.clone(),
            peer_urls: vec![self.peer_url(&member.peer)],
            auto_promote: false,
        };
        let members = self.members.iter();
        members.map(|member| (self.node_id(&member.name), info(member))).collect()
    }

    /// Returns the peer addresses of this node, as `host:port`.
    pub fn own_addresses(&self) -> Arc<[String]> {
        let own = self.members.iter().find(|member| member.name == self.name);
        let address = own.map_or(&self.advertise_peer, |member| &member.peer);
        [address.clone()].into()
    }

    pub(crate) fn replica_options(&self) -> replication::Options {
        replication::Options {
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            lease_drift: self.lease_drift,
            keep_bytes: self.keep_bytes,
            ..replication::Options::default()
        }
    }
}

/// Returns the ID that stands for the member called `name` in a bootstrap request, whatever the
/// cluster token is.
pub(crate) fn bootstrap_id_of_name(name: &str) -> NodeId {
    node_id_of(&[name])
}

fn node_id_of(parts: &[&str]) -> NodeId {
    NodeId::new(fingerprint(parts)).unwrap_or(const { NodeId::new(u64::MAX).expect("not zero") })
}

/// Hashes the parts and their lengths with 64-bit FNV-1a (Fowler, Noll, Vo).
fn fingerprint(parts: &[&str]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    for part in parts {
        hasher.write(&(part.len() as u64).to_le_bytes());
        hasher.write(part.as_bytes());
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(names: &[&str]) -> Settings {
        let members = names
            .iter()
            .map(|name| MemberAddress { name: (*name).to_owned(), peer: "localhost:1".to_owned() })
            .collect();
        Settings::new("a", "nowhere", members)
    }

    #[test]
    fn the_cluster_id_depends_on_names_and_token_and_nothing_else() {
        let id = settings(&["a", "b", "c"]).cluster_id();
        assert_eq!(settings(&["c", "a", "b"]).cluster_id(), id, "order does not matter");
        assert_ne!(settings(&["a", "b"]).cluster_id(), id);
        assert_ne!(settings(&["a", "bc"]).cluster_id(), settings(&["ab", "c"]).cluster_id());
        let mut other = settings(&["a", "b", "c"]);
        other.cluster_token = "other".to_owned();
        assert_ne!(other.cluster_id(), id);
        assert_ne!(other.node_id("a"), settings(&["a"]).node_id("a"));
    }

    #[test]
    fn a_restored_cluster_has_a_different_id() {
        let settings = settings(&["a", "b", "c"]);
        let identity = |backup| settings.identity(backup);
        assert_eq!(identity(None).cluster, settings.cluster_id());
        assert_ne!(identity(Some(1)).cluster, identity(None).cluster);
        assert_ne!(identity(Some(1)).cluster, identity(Some(2)).cluster);
        assert_eq!(identity(Some(1)).node, identity(None).node);
    }

    #[test]
    fn members_with_different_quorums_are_of_different_clusters() {
        let with = |count| {
            let quorum = NonZero::new(count);
            Settings { write_quorum: quorum, ..settings(&["a", "b", "c", "d", "e"]) }
        };
        let ids: std::collections::BTreeSet<ClusterId> =
            [0, 2, 3, 4].map(|count| with(count).cluster_id()).into();
        assert_eq!(ids.len(), 4);
        for (count, is_possible) in [(1, false), (2, true), (4, true), (5, false)] {
            assert_eq!(with(count).validate().is_ok(), is_possible, "{count} of 5");
        }
        let alone = Settings { write_quorum: NonZero::new(1), ..settings(&["a"]) };
        assert!(alone.validate().is_err(), "a quorum of one is unsafe once the cluster grows");
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let named_twice = settings(&["a", "b", "a"]).validate();
        assert_eq!(named_twice, Err(SettingsError::DuplicateName { name: "a".to_owned() }));
        let stranger = settings(&["b", "c"]).validate();
        assert!(matches!(stranger, Err(SettingsError::NotAMember { .. })));
        let long = "b".repeat(301);
        let long = settings(&["a", &long]).validate();
        assert_eq!(long, Err(SettingsError::TooLong { max: 300 }));
        let mut hasty = settings(&["a"]);
        hasty.election_timeout = hasty.heartbeat_interval * 4;
        assert!(matches!(hasty.validate(), Err(SettingsError::ElectionTimeoutTooShort { .. })));
        assert_eq!(settings(&["a", "b", "c"]).validate(), Ok(()));
    }

    #[test]
    fn the_stored_hash_never_changes() {
        assert_eq!(fingerprint(&["foo", "bar"]), 0xe85e_3531_f507_e34a);
    }
}
