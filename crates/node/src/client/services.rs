//! Routes client requests to the gRPC services, the JSON gateway and the monitoring endpoints.

use std::convert::Infallible;
use std::sync::Arc;

use althing_etcd_api::etcdserverpb::auth_server::AuthServer;
use althing_etcd_api::etcdserverpb::cluster_server::ClusterServer;
use althing_etcd_api::etcdserverpb::kv_server::KvServer;
use althing_etcd_api::etcdserverpb::lease_server::LeaseServer;
use althing_etcd_api::etcdserverpb::maintenance_server::MaintenanceServer;
use althing_etcd_api::v3electionpb::election_server::ElectionServer;
use althing_etcd_api::v3lockpb::lock_server::LockServer;
use axum::Router;
use axum::response::IntoResponse;
use http::{Request, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Incoming;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::authorized::AuthorizedHandle;
use super::limits::{LEASE_REQUEST_BYTES_MAX, WATCH_CHARGE_BYTES_MAX, WATCH_REQUEST_BYTES_MAX};
use super::memory_budget::{MemoryBudget, MeteredBody};
use super::response::{BoxedResponse, ResponseFuture};
use super::response_memory::ResponseMemory;
use super::{AllowedOrigins, Api, Limits, TokenSettings};
use super::{gateway, grpc_health, gzip, json_stream, monitoring, require_leader, watch};
use crate::handle::Handle;

/// A request body, either straight from the connection or from an adapter.
pub(super) type RequestBody = Either<Incoming, Body>;

/// Routes client requests to the gRPC services and HTTP endpoints. Clones share their state.
#[derive(Clone)]
pub struct Services {
    kv: KvServer<Api>,
    cluster: ClusterServer<Api>,
    maintenance: MaintenanceServer<Api>,
    watch: Arc<Api>,
    lease: LeaseServer<Api>,
    lock: LockServer<Api>,
    election: ElectionServer<Api>,
    auth: AuthServer<Api>,
    http: Router,
    /// Whether only the monitoring endpoints are served, for a port without client certificates.
    pub(super) is_for_monitoring: bool,
    pub(super) allowed_origins: AllowedOrigins,
    pub(super) handle: AuthorizedHandle,
    /// Memory budget for incomplete requests.
    request_budget: Arc<MemoryBudget>,
    /// Memory budget for unread responses.
    response_budget: Arc<MemoryBudget>,
    /// Memory budget for unread stream messages, such as watch events.
    stream_budget: Arc<MemoryBudget>,
    /// Limits the number of requests in flight.
    call_budget: Arc<MemoryBudget>,
}

impl Services {
    /// Creates the services for the node behind `handle`.
    pub fn new(handle: Handle, limits: &Limits, tokens: &TokenSettings) -> Self {
        let api = Api::new(handle, limits, tokens);
        let http = monitoring::routes(&api).merge(gateway::router(&api));
        Self::from_parts(api, http, limits)
    }

    pub(crate) fn with_allowed_origins(self, allowed_origins: AllowedOrigins) -> Self {
        Self { allowed_origins, ..self }
    }

    /// Creates only the monitoring endpoints, including gRPC health.
    pub(super) fn for_monitoring(handle: Handle, limits: &Limits) -> Self {
        let api = Api::new(handle, limits, &TokenSettings::default());
        let http = monitoring::routes(&api);
        Self { is_for_monitoring: true, ..Self::from_parts(api, http, limits) }
    }

    fn from_parts(api: Api, http: Router, limits: &Limits) -> Self {
        let handle = api.handle.clone();
        let message_bytes = limits.message_bytes();
        Self {
            kv: KvServer::new(api.clone()).max_decoding_message_size(message_bytes),
            cluster: ClusterServer::new(api.clone()).max_decoding_message_size(message_bytes),
            maintenance: MaintenanceServer::new(api.clone())
                .max_decoding_message_size(message_bytes),
            watch: Arc::new(api.clone()),
            lease: LeaseServer::new(api.clone()).max_decoding_message_size(LEASE_REQUEST_BYTES_MAX),
            lock: LockServer::new(api.clone()).max_decoding_message_size(message_bytes),
            election: ElectionServer::new(api.clone()).max_decoding_message_size(message_bytes),
            auth: AuthServer::new(api).max_decoding_message_size(message_bytes),
            http: grpc_health::add_health_and_reflection(http, &handle).fallback(not_found),
            is_for_monitoring: false,
            allowed_origins: AllowedOrigins::default(),
            handle,
            request_budget: MemoryBudget::new(limits.request_bytes),
            response_budget: MemoryBudget::new(limits.response_bytes),
            stream_budget: MemoryBudget::new(limits.response_bytes),
            call_budget: MemoryBudget::new(limits.calls),
        }
    }

    fn meter_and_decompress(&self, mut request: Request<RequestBody>) -> Request<MeteredBody> {
        let path = request.uri().path();
        let (charged_max, message_bytes_max) = if path.starts_with("/etcdserverpb.Watch/") {
            (WATCH_CHARGE_BYTES_MAX, WATCH_REQUEST_BYTES_MAX)
        } else if path.starts_with("/etcdserverpb.Lease/") {
            (LEASE_REQUEST_BYTES_MAX, LEASE_REQUEST_BYTES_MAX)
        } else if path.ends_with("/watch") || path.ends_with("/lease/keepalive") {
            (json_stream::MESSAGE_BYTES_MAX, json_stream::MESSAGE_BYTES_MAX)
        } else {
            (usize::MAX, self.watch.limits.message_bytes())
        };
        let meter = |body| MeteredBody::new(body, Arc::clone(&self.request_budget), charged_max);
        if gzip::remove_gzip_header(request.headers_mut()) && gateway::is_grpc(request.headers()) {
            // Both forms of a message occupy memory, so both are metered.
            request = request.map(|body| {
                let plain = gzip::DecompressedBody::new(Body::new(meter(body)), message_bytes_max);
                Either::Right(Body::new(plain))
            });
        }
        request.map(|body| meter(body).counted_in(&self.handle.metrics.client_received_bytes))
    }

    fn call_http(&self, request: Request<MeteredBody>) -> BoxedResponse {
        let response = self.http.clone().call(request.map(axum::body::Body::new));
        Box::pin(async move { response.await.map(|response| response.map(Body::new)) })
    }

    /// Creates the response memory accounting for a new connection.
    pub(super) fn new_response_memory(&self) -> Arc<ResponseMemory> {
        let sent_bytes = &self.handle.metrics.client_sent_bytes;
        ResponseMemory::new(
            &self.response_budget,
            &self.stream_budget,
            &self.call_budget,
            sent_bytes,
        )
    }
}

impl hyper::service::Service<Request<Incoming>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> ResponseFuture {
        self.dispatch(request.map(Either::Left))
    }
}

impl Services {
    /// Routes a request. gRPC services are matched by path prefix and called directly, because a
    /// general router would take longer than the call.
    pub(super) fn dispatch(&self, request: Request<RequestBody>) -> ResponseFuture {
        if !self.handle.replica.has_leader() && require_leader::is_set(request.headers()) {
            let rejection = gateway::error_response(request.headers(), require_leader::no_leader());
            return ResponseFuture::new(async { Ok(rejection) });
        }
        let request = self.meter_and_decompress(request);
        let path = request.uri().path();
        let response = if self.is_for_monitoring {
            self.call_http(request)
        } else if path.starts_with("/etcdserverpb.KV/") {
            self.kv.clone().call(request)
        } else if path == "/etcdserverpb.Watch/Watch" {
            watch::serve_grpc(Api::clone(&self.watch), request)
        } else if path.starts_with("/etcdserverpb.Lease/") {
            self.lease.clone().call(request)
        } else if path.starts_with("/v3lockpb.Lock/") {
            self.lock.clone().call(request)
        } else if path.starts_with("/v3electionpb.Election/") {
            self.election.clone().call(request)
        } else if path.starts_with("/etcdserverpb.Maintenance/") {
            self.maintenance.clone().call(request)
        } else if path.starts_with("/etcdserverpb.Cluster/") {
            self.cluster.clone().call(request)
        } else if path.starts_with("/etcdserverpb.Auth/") {
            self.auth.clone().call(request)
        } else {
            self.call_http(request)
        };
        ResponseFuture::from_boxed(response)
    }
}

async fn not_found(request: axum::extract::Request) -> axum::response::Response {
    if gateway::is_grpc(request.headers()) {
        let path = request.uri().path();
        return Status::unimplemented(format!("althing does not serve {path} yet")).into_http();
    }
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}
