//! The client-facing server: etcd's v3 API over gRPC and JSON, plus health and metrics endpoints,
//! all on one port.
//!
//! Handlers convert a request to a command or a read, pass it to the node, and convert the result
//! to a response. They reach the node only through `authorized.rs`, which authenticates the caller
//! and checks permissions.

mod alarm;
mod api;
mod audit;
mod auth;
mod authority;
mod authorized;
mod blocking;
mod connection_service;
pub(crate) mod convert;
mod cors;
mod credentials;
mod deferred_flush;
mod election;
mod etcd_metrics;
mod gateway;
mod grpc;
mod grpc_health;
mod gzip;
mod health;
mod json;
mod json_stream;
mod lease;
mod limits;
mod listener;
mod lock;
mod members;
mod memory_budget;
mod metrics_format;
mod monitoring;
mod process_metrics;
mod range_stream;
mod rate_limiter;
mod require_leader;
mod response;
mod response_memory;
mod response_size;
mod rewind;
mod scrape;
mod services;
mod snapshot;
mod starting;
mod status;
#[cfg(test)]
mod tests;
mod token_bucket;
mod traces;
mod wait_queue;
mod watch;
mod websocket;

use api::Api;
use services::RequestBody;

pub use audit::AUDIT_TARGET;
pub(crate) use auth::hash_password;
pub use auth::{JwtError, JwtKey, TokenSettings};
pub use cors::{AllowedOrigins, OriginError};
pub use credentials::CertificateName;
pub use limits::{Limits, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, WRITE_BYTES_CEILING};
pub(crate) use listener::{Port, serve};
pub use monitoring::serve_monitoring;
pub(crate) use monitoring::serve_monitoring_on;
pub use response::ResponseFuture;
pub use services::Services;
pub use traces::TRACES_TARGET;

/// The etcd version that this server reports, which is the newest that the tests compare it with.
/// Clients select features by it.
///
/// - Kubernetes serves consistent reads from its cache from 3.5.13 on.
/// - `kubeadm` rejects an external etcd before 3.5.24.
/// - With `RejectOldCluster`, etcd's Go client needs its own minor version or the one before.
/// - Patroni requires exactly three numbers.
pub const ETCD_VERSION: &str = "3.7.4";

/// The cluster and storage version. etcd reports both without a patch level.
const ETCD_CLUSTER_VERSION: &str = "3.7.0";
