//! The counters, gauges and histograms of a server.
//!
//! Most metrics are relaxed atomics that any thread can update in a few nanoseconds. They are
//! rendered only when `/metrics` is requested. Values that the node's status provides, such as the
//! leader and the log indexes, are not stored here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_replication::runtime::Slowness;
pub use althing_replication::runtime::metrics::{
    Counter, Gauge, Histogram, PeerTraffic, PeerTrafficCounters, RoundTripHistograms,
};
use parking_lot::Mutex;
use tonic::Code;

use crate::operation_counts::OperationCounts;

/// All metrics of one server.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Number of times that a known leader was replaced or lost.
    pub leader_changes_seen: Counter,
    /// Number of local proposals that are waiting for a result.
    pub proposals_pending: Gauge,
    /// Number of local proposals that timed out with an unknown outcome.
    pub proposals_failed: Counter,
    /// Time to write and sync one batch to the write-ahead log.
    pub wal_fsync: Histogram,
    /// Time from the arrival of a local proposal until it is applied.
    pub commit: Histogram,
    /// Time to apply one batch of committed entries.
    pub apply: Histogram,
    /// Round-trip time to each peer.
    pub round_trips: RoundTripHistograms,
    /// Traffic to and from each peer.
    pub peers: PeerTrafficCounters,
    /// Bytes in the bodies of client API requests.
    pub client_received_bytes: Arc<Counter>,
    /// Bytes in the bodies of client API responses.
    pub client_sent_bytes: Arc<Counter>,
    /// Number of open client connections.
    pub client_connections: Gauge,
    /// Number of client connections rejected or evicted at the connection limit.
    pub client_connections_refused: Counter,
    /// Number of client TLS handshakes that failed or timed out.
    pub client_handshakes_failed: Counter,
    /// Expiry of the certificate presented to clients, in Unix seconds; 0 without TLS.
    pub client_certificate_expiry: Gauge,
    /// Expiry of the certificate presented to peers, in Unix seconds; 0 without TLS.
    pub peer_certificate_expiry: Gauge,
    /// The same for the certificate with which the node dials its peers, if that is another.
    pub(crate) dialing_certificate_expiry: Gauge,
    /// Number of open watch streams.
    pub watch_streams: Gauge,
    /// Number of active watches on all streams.
    pub watchers: Gauge,
    /// Number of events sent to watches.
    pub watch_events: Counter,
    /// Counts and durations of client requests, by method.
    pub requests: RequestCounters,
    /// The results of each health check that has run, by its endpoint and its name.
    pub(crate) health_checks: Mutex<BTreeMap<[&'static str; 2], HealthResults>>,
    pub(crate) operations: OperationCounts,
    pub(crate) slow_applies: Slowness,
    pub(crate) slow_requests: Slowness,
    pub(crate) slow_syncs: Slowness,
}

impl Metrics {
    pub(crate) fn earliest_peer_certificate_expiry(&self) -> i64 {
        let ends = [self.peer_certificate_expiry.get(), self.dialing_certificate_expiry.get()];
        ends.into_iter().filter(|end| *end > 0).min().unwrap_or(0)
    }
}

/// The results of one health check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HealthResults {
    pub(crate) is_healthy: bool,
    pub(crate) successes: u64,
    pub(crate) errors: u64,
}

impl HealthResults {
    pub(crate) const fn record(&mut self, is_healthy: bool) {
        self.is_healthy = is_healthy;
        *if is_healthy { &mut self.successes } else { &mut self.errors } += 1;
    }
}

/// An RPC method of the client API. The variants have etcd's method names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the etcd API documents each method")]
pub enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberList,
    MemberPromote,
    Status,
    Alarm,
    Defragment,
    Hash,
    HashKv,
    Snapshot,
    Downgrade,
    MoveLeader,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    Authenticate,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
    RangeStream,
}

impl Method {
    /// All methods, in declaration order.
    pub const ALL: [Self; 49] = [
        Self::Range,
        Self::Put,
        Self::DeleteRange,
        Self::Txn,
        Self::Compact,
        Self::MemberAdd,
        Self::MemberRemove,
        Self::MemberUpdate,
        Self::MemberList,
        Self::MemberPromote,
        Self::Status,
        Self::Alarm,
        Self::Defragment,
        Self::Hash,
        Self::HashKv,
        Self::Snapshot,
        Self::Downgrade,
        Self::MoveLeader,
        Self::Watch,
        Self::LeaseGrant,
        Self::LeaseRevoke,
        Self::LeaseKeepAlive,
        Self::LeaseTimeToLive,
        Self::LeaseLeases,
        Self::Lock,
        Self::Unlock,
        Self::Campaign,
        Self::Proclaim,
        Self::Leader,
        Self::Observe,
        Self::Resign,
        Self::Authenticate,
        Self::AuthEnable,
        Self::AuthDisable,
        Self::AuthStatus,
        Self::UserAdd,
        Self::UserGet,
        Self::UserList,
        Self::UserDelete,
        Self::UserChangePassword,
        Self::UserGrantRole,
        Self::UserRevokeRole,
        Self::RoleAdd,
        Self::RoleGet,
        Self::RoleList,
        Self::RoleDelete,
        Self::RoleGrantPermission,
        Self::RoleRevokePermission,
        Self::RangeStream,
    ];

    /// Returns the full name of the method's gRPC service.
    pub const fn service(self) -> &'static str {
        match self {
            Self::Range
            | Self::RangeStream
            | Self::Put
            | Self::DeleteRange
            | Self::Txn
            | Self::Compact => "etcdserverpb.KV",
            Self::MemberAdd
            | Self::MemberRemove
            | Self::MemberUpdate
            | Self::MemberList
            | Self::MemberPromote => "etcdserverpb.Cluster",
            Self::Status
            | Self::Alarm
            | Self::Defragment
            | Self::Hash
            | Self::HashKv
            | Self::Snapshot
            | Self::Downgrade
            | Self::MoveLeader => "etcdserverpb.Maintenance",
            Self::Watch => "etcdserverpb.Watch",
            Self::LeaseGrant
            | Self::LeaseRevoke
            | Self::LeaseKeepAlive
            | Self::LeaseTimeToLive
            | Self::LeaseLeases => "etcdserverpb.Lease",
            Self::Lock | Self::Unlock => "v3lockpb.Lock",
            Self::Campaign | Self::Proclaim | Self::Leader | Self::Observe | Self::Resign => {
                "v3electionpb.Election"
            }
            Self::Authenticate
            | Self::AuthEnable
            | Self::AuthDisable
            | Self::AuthStatus
            | Self::UserAdd
            | Self::UserGet
            | Self::UserList
            | Self::UserDelete
            | Self::UserChangePassword
            | Self::UserGrantRole
            | Self::UserRevokeRole
            | Self::RoleAdd
            | Self::RoleGet
            | Self::RoleList
            | Self::RoleDelete
            | Self::RoleGrantPermission
            | Self::RoleRevokePermission => "etcdserverpb.Auth",
        }
    }

    /// Returns the method name without the service.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Range => "Range",
            Self::RangeStream => "RangeStream",
            Self::Put => "Put",
            Self::DeleteRange => "DeleteRange",
            Self::Txn => "Txn",
            Self::Compact => "Compact",
            Self::MemberAdd => "MemberAdd",
            Self::MemberRemove => "MemberRemove",
            Self::MemberUpdate => "MemberUpdate",
            Self::MemberList => "MemberList",
            Self::MemberPromote => "MemberPromote",
            Self::Status => "Status",
            Self::Alarm => "Alarm",
            Self::Defragment => "Defragment",
            Self::Hash => "Hash",
            Self::HashKv => "HashKV",
            Self::Snapshot => "Snapshot",
            Self::Downgrade => "Downgrade",
            Self::MoveLeader => "MoveLeader",
            Self::Watch => "Watch",
            Self::LeaseGrant => "LeaseGrant",
            Self::LeaseRevoke => "LeaseRevoke",
            Self::LeaseKeepAlive => "LeaseKeepAlive",
            Self::LeaseTimeToLive => "LeaseTimeToLive",
            Self::LeaseLeases => "LeaseLeases",
            Self::Lock => "Lock",
            Self::Unlock => "Unlock",
            Self::Campaign => "Campaign",
            Self::Proclaim => "Proclaim",
            Self::Leader => "Leader",
            Self::Observe => "Observe",
            Self::Resign => "Resign",
            Self::Authenticate => "Authenticate",
            Self::AuthEnable => "AuthEnable",
            Self::AuthDisable => "AuthDisable",
            Self::AuthStatus => "AuthStatus",
            Self::UserAdd => "UserAdd",
            Self::UserGet => "UserGet",
            Self::UserList => "UserList",
            Self::UserDelete => "UserDelete",
            Self::UserChangePassword => "UserChangePassword",
            Self::UserGrantRole => "UserGrantRole",
            Self::UserRevokeRole => "UserRevokeRole",
            Self::RoleAdd => "RoleAdd",
            Self::RoleGet => "RoleGet",
            Self::RoleList => "RoleList",
            Self::RoleDelete => "RoleDelete",
            Self::RoleGrantPermission => "RoleGrantPermission",
            Self::RoleRevokePermission => "RoleRevokePermission",
        }
    }
}

/// Counts and times requests by method.
#[derive(Debug)]
pub struct RequestCounters(Box<[MethodCounters]>);

#[derive(Debug, Default)]
struct MethodCounters {
    started: Counter,
    /// One counter for each gRPC status code, 0 to 16.
    completed: [Counter; 17],
    durations: Histogram,
}

impl Default for RequestCounters {
    fn default() -> Self {
        Self(Method::ALL.iter().map(|_| MethodCounters::default()).collect())
    }
}

impl RequestCounters {
    /// Counts one started request.
    pub(crate) fn start(&self, method: Method) -> RunningRequest<'_> {
        self.0[method as usize].started.increment();
        RunningRequest {
            counters: self,
            method,
            start: Instant::now(),
            code: Code::Cancelled,
            slow: None,
        }
    }

    /// Counts one completed request.
    pub fn record(&self, method: Method, code: Code) {
        self.0[method as usize].completed[code as usize].increment();
    }

    /// Returns the number of `method` requests that completed with `code`.
    pub fn get(&self, method: Method, code: Code) -> u64 {
        self.0[method as usize].completed[code as usize].get()
    }

    /// Returns the number of `method` requests that have started.
    pub fn started(&self, method: Method) -> u64 {
        self.0[method as usize].started.get()
    }

    /// Returns the durations of the completed `method` requests.
    pub fn durations(&self, method: Method) -> &Histogram {
        &self.0[method as usize].durations
    }
}

impl Method {
    /// Whether a long call is normal, because it streams or waits for other clients.
    pub(crate) const fn waits(self) -> bool {
        use Method::{Campaign, LeaseKeepAlive, Lock, Observe, RangeStream, Snapshot, Watch};
        matches!(self, Watch | LeaseKeepAlive | RangeStream | Snapshot | Observe | Lock | Campaign)
    }
}

/// A started request. It counts as cancelled if it is dropped unfinished, which happens when its
/// client gives up.
pub(crate) struct RunningRequest<'a> {
    counters: &'a RequestCounters,
    method: Method,
    start: Instant,
    code: Code,
    slow: Option<(&'a Slowness, Duration)>,
}

impl<'a> RunningRequest<'a> {
    pub(crate) const fn warning_after(mut self, limit: Duration, slowness: &'a Slowness) -> Self {
        self.slow = Some((slowness, limit));
        self
    }

    pub(crate) fn finish(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for RunningRequest<'_> {
    fn drop(&mut self) {
        self.counters.record(self.method, self.code);
        let took = self.start.elapsed();
        self.counters.durations(self.method).observe(took);
        if let Some((slowness, limit)) = self.slow.filter(|_| !self.method.waits()) {
            slowness.observe("request stats: a request is slow", self.method.name(), took, limit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_method_and_code() {
        let requests = RequestCounters::default();
        requests.start(Method::Alarm).finish(Code::Unauthenticated);
        drop(requests.start(Method::Alarm));
        assert_eq!(requests.started(Method::Alarm), 2);
        assert_eq!(requests.get(Method::Alarm, Code::Cancelled), 1);
        assert_eq!(requests.get(Method::Alarm, Code::Unauthenticated), 1);
        assert_eq!(requests.get(Method::Alarm, Code::Ok), 0);
        for (position, method) in Method::ALL.into_iter().enumerate() {
            assert_eq!(method as usize, position, "{method:?} is where its number says");
        }
    }
}
