//! Size, rate and time limits for clients.

use std::time::Duration;

use althing_core::Entry;
use althing_keyspace::OPERATIONS_MAX;

/// The default of [`Limits::write_bytes`], and of etcd's `--max-request-bytes`.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;

/// The largest useful [`Limits::write_bytes`]. A write must fit in a log entry, with its header.
pub const WRITE_BYTES_CEILING: usize = Entry::PAYLOAD_SIZE_MAX - (1 << 20);

/// Maximum size of any gRPC message in bytes, with the default limits.
pub const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + MESSAGE_OVERHEAD_BYTES;

/// etcd's allowance for a gRPC message beyond the limit of writes.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// Maximum size of a watch request in bytes.
pub(super) const WATCH_REQUEST_BYTES_MAX: usize = 128 << 10;

/// Maximum bytes charged for one watch stream. The stream stays open for long, but its requests are
/// mostly freed after processing.
pub(super) const WATCH_CHARGE_BYTES_MAX: usize = 8 << 10;

/// Maximum size of a lease request in bytes.
pub(super) const LEASE_REQUEST_BYTES_MAX: usize = 4 << 10;

/// Resource limits and timeouts for the clients of one server.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of a put, a delete or a transaction, in bytes.
    pub write_bytes: usize,
    /// Maximum number of comparisons, and of operations per branch, in a transaction.
    pub txn_operations: usize,
    /// Maximum number of open connections. At the limit, a new connection evicts an idle one.
    pub connections: usize,
    /// Maximum number of concurrent streams on one HTTP/2 connection.
    pub streams_per_connection: u32,
    /// Maximum number of requests in flight on all connections. Each one occupies a few kilobytes,
    /// regardless of its method and caller.
    pub calls: usize,
    /// The HTTP/2 flow-control window of one connection, in bytes.
    pub connection_window_bytes: u32,
    /// Memory budget for incomplete requests on all connections, in bytes.
    pub request_bytes: usize,
    /// Memory budget for unread responses on all connections, in bytes. Watch streams have a second
    /// budget of this size. Large responses on one connection are charged at most half of the
    /// budget.
    pub response_bytes: usize,
    /// Maximum time that a client may read nothing of a pending response before it is disconnected.
    pub response_timeout: Duration,
    /// Maximum requests per second for each user, with bursts of twice as many. Zero disables the
    /// limit.
    pub requests_per_user: u32,
    /// Maximum duration of a TLS handshake.
    pub handshake_timeout: Duration,
    /// Maximum time for a new connection to send the bytes that identify its protocol.
    pub first_bytes_timeout: Duration,
    /// Maximum time for an HTTP/1.1 connection to send its next request head.
    pub http1_idle_timeout: Duration,
    /// Idle time after which the server pings an HTTP/2 connection.
    pub http2_ping_interval: Duration,
    /// Maximum time to wait for a ping response before the connection is closed.
    pub http2_ping_timeout: Duration,
    /// Maximum number of watches on all streams. Each watch adds a small cost to writes in its
    /// range.
    pub watches: i64,
    /// Maximum number of watches on one stream.
    pub watches_per_stream: usize,
    /// Interval of progress notifications for watches that request them. Ten minutes in etcd.
    pub watch_progress_interval: Duration,
    /// How often a stream that requires a leader checks for one. Three consecutive failures end the
    /// stream.
    pub leader_check_interval: Duration,
    /// Maximum time for requests in flight to finish during shutdown.
    pub shutdown_grace: Duration,
}

impl Limits {
    /// Returns the maximum size of any gRPC message in bytes.
    pub(super) const fn message_bytes(&self) -> usize {
        self.write_bytes.saturating_add(MESSAGE_OVERHEAD_BYTES)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            write_bytes: REQUEST_BYTES_MAX,
            txn_operations: OPERATIONS_MAX,
            connections: 16_384,
            streams_per_connection: 1000,
            calls: 131_072,
            connection_window_bytes: 4 << 20,
            request_bytes: 256 << 20,
            response_bytes: 256 << 20,
            response_timeout: Duration::from_secs(60),
            requests_per_user: 20_000,
            handshake_timeout: Duration::from_secs(5),
            first_bytes_timeout: Duration::from_secs(10),
            // Longer than the polling interval of clients that reuse a connection (Patroni: 10 s).
            http1_idle_timeout: Duration::from_secs(75),
            http2_ping_interval: Duration::from_secs(30),
            http2_ping_timeout: Duration::from_secs(20),
            watches: 65_536,
            watches_per_stream: 16_384,
            watch_progress_interval: Duration::from_secs(600),
            leader_check_interval: Duration::from_secs(1),
            shutdown_grace: Duration::from_secs(5),
        }
    }
}
