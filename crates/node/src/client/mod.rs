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
mod convert;
mod cors;
mod credentials;
mod election;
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
mod rate_limiter;
mod require_leader;
mod response_memory;
mod rewind;
mod scrape;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod token_bucket;
mod traces;
mod wait_queue;
mod watch;
mod websocket;

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use althing_etcd_api::etcdserverpb::auth_server::AuthServer;
use althing_etcd_api::etcdserverpb::cluster_server::ClusterServer;
use althing_etcd_api::etcdserverpb::kv_server::KvServer;
use althing_etcd_api::etcdserverpb::lease_server::LeaseServer;
use althing_etcd_api::etcdserverpb::maintenance_server::MaintenanceServer;
use althing_etcd_api::etcdserverpb::watch_server::WatchServer;
use althing_etcd_api::v3electionpb::election_server::ElectionServer;
use althing_etcd_api::v3lockpb::lock_server::LockServer;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Incoming;
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

use crate::handle::Handle;
use crate::metrics::Metrics;
use api::Api;
use memory_budget::{MemoryBudget, MeteredBody};
use response_memory::{InFlightRequest, LargeResponse, ResponseMemory};

pub use audit::AUDIT_TARGET;
pub(crate) use auth::hash_password;
pub use auth::{JwtError, JwtKey, TokenSettings};
pub use cors::{AllowedOrigins, OriginError};
pub use credentials::CertificateName;
pub use limits::Limits;
pub(crate) use listener::serve;
pub use traces::TRACES_TARGET;

/// Maximum size of a write request in bytes. This is the default of etcd's `--max-request-bytes`.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;

/// Maximum size of any gRPC message in bytes: the request limit plus etcd's allowance for overhead.
pub const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);

/// Maximum size of a watch request in bytes.
const WATCH_BYTES_MAX: usize = 128 << 10;

/// Maximum bytes charged for one watch stream. The stream stays open for long, but its requests are
/// mostly freed after processing.
const WATCH_CHARGE_BYTES_MAX: usize = 8 << 10;

/// Maximum size of a lease request in bytes.
const LEASE_BYTES_MAX: usize = 4 << 10;

/// The etcd version that this server reports. Clients select features by it. Patroni requires
/// exactly three numbers, `kubeadm` rejects older versions, and Kubernetes does not request watch
/// progress from older versions.
pub const ETCD_VERSION: &str = "3.5.24";

/// A request body, either straight from the connection or from an adapter.
type RequestBody = Either<Incoming, Body>;

/// Routes client requests to the gRPC services and HTTP endpoints. Clones share their state.
#[derive(Clone)]
pub struct Services {
    kv: KvServer<Api>,
    cluster: ClusterServer<Api>,
    maintenance: MaintenanceServer<Api>,
    watch: WatchServer<Api>,
    lease: LeaseServer<Api>,
    lock: LockServer<Api>,
    election: ElectionServer<Api>,
    auth: AuthServer<Api>,
    http: Router,
    /// Whether only the monitoring endpoints are served, for a port without client certificates.
    is_for_monitoring: bool,
    allowed_origins: AllowedOrigins,
    handle: Handle,
    request_budget: Arc<MemoryBudget>,
    /// Memory budget for unread responses.
    response_budget: Arc<MemoryBudget>,
    stream_budget: Arc<MemoryBudget>,
    call_budget: Arc<MemoryBudget>,
}

impl Services {
    /// Creates the services for the node behind `handle`.
    pub fn new(handle: Handle, limits: &Limits, tokens: &TokenSettings) -> Self {
        let api = Api::new(handle.clone(), limits, tokens);
        let http = monitoring_routes(&api, &handle).merge(gateway::router(&api));
        Self::from_parts(api, http, handle, limits)
    }

    pub(crate) fn with_allowed_origins(self, allowed_origins: AllowedOrigins) -> Self {
        Self { allowed_origins, ..self }
    }

    /// Creates only the monitoring endpoints, including gRPC health.
    fn for_monitoring(handle: Handle, limits: &Limits) -> Self {
        let api = Api::new(handle.clone(), limits, &TokenSettings::default());
        let http = monitoring_routes(&api, &handle);
        Self { is_for_monitoring: true, ..Self::from_parts(api, http, handle, limits) }
    }

    fn from_parts(api: Api, http: Router, handle: Handle, limits: &Limits) -> Self {
        Self {
            kv: KvServer::new(api.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            cluster: ClusterServer::new(api.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            maintenance: MaintenanceServer::new(api.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            watch: WatchServer::new(api.clone()).max_decoding_message_size(WATCH_BYTES_MAX),
            lease: LeaseServer::new(api.clone()).max_decoding_message_size(LEASE_BYTES_MAX),
            lock: LockServer::new(api.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            election: ElectionServer::new(api.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            auth: AuthServer::new(api).max_decoding_message_size(MESSAGE_BYTES_MAX),
            http: grpc_health::add_to(http, &handle).fallback(not_found),
            is_for_monitoring: false,
            allowed_origins: AllowedOrigins::default(),
            handle,
            request_budget: MemoryBudget::new(limits.request_bytes),
            response_budget: MemoryBudget::new(limits.response_bytes),
            stream_budget: MemoryBudget::new(limits.response_bytes),
            call_budget: MemoryBudget::new(limits.calls),
        }
    }

    fn metered(&self, mut request: Request<RequestBody>) -> Request<MeteredBody> {
        let path = request.uri().path();
        let (charged_max, message_bytes_max) = if path.starts_with("/etcdserverpb.Watch/") {
            (WATCH_CHARGE_BYTES_MAX, WATCH_BYTES_MAX)
        } else if path.starts_with("/etcdserverpb.Lease/") {
            (LEASE_BYTES_MAX, LEASE_BYTES_MAX)
        } else if path.ends_with("/watch") || path.ends_with("/lease/keepalive") {
            (json_stream::MESSAGE_BYTES_MAX, json_stream::MESSAGE_BYTES_MAX)
        } else {
            (usize::MAX, MESSAGE_BYTES_MAX)
        };
        let meter = |body| MeteredBody::new(body, Arc::clone(&self.request_budget), charged_max);
        if gzip::take_encoding(request.headers_mut()) && gateway::is_grpc(request.headers()) {
            // Both forms of a message occupy memory, so both are metered.
            request = request.map(|body| {
                let plain = gzip::Decompressed::new(Body::new(meter(body)), message_bytes_max);
                Either::Right(Body::new(plain))
            });
        }
        request.map(meter)
    }

    fn call_http(&self, request: Request<MeteredBody>) -> BoxedResponse {
        let response = self.http.clone().call(request.map(axum::body::Body::new));
        Box::pin(async move { response.await.map(|response| response.map(Body::new)) })
    }

    /// Creates the response memory accounting for a new connection.
    fn response_memory(&self) -> Arc<ResponseMemory> {
        ResponseMemory::new(&self.response_budget, &self.stream_budget, &self.call_budget)
    }

    fn metrics(&self) -> &Metrics {
        self.handle.metrics()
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
    fn dispatch(&self, request: Request<RequestBody>) -> ResponseFuture {
        if !self.handle.has_leader() && require_leader::is_set(request.headers()) {
            let refusal = gateway::error_response(request.headers(), require_leader::no_leader());
            return ResponseFuture::new(async { Ok(refusal) });
        }
        let request = self.metered(request);
        let path = request.uri().path();
        let response = if self.is_for_monitoring {
            self.call_http(request)
        } else if path.starts_with("/etcdserverpb.KV/") {
            self.kv.clone().call(request)
        } else if path.starts_with("/etcdserverpb.Watch/") {
            self.watch.clone().call(request)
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
        ResponseFuture { response, call: None }
    }
}

type BoxedResponse = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// A future that resolves to an HTTP response.
pub struct ResponseFuture {
    response: BoxedResponse,
    call: Option<InFlightRequest>,
}

impl ResponseFuture {
    fn new(
        response: impl Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
    ) -> Self {
        Self { response: Box::pin(response), call: None }
    }

    /// Attaches the in-flight guard, which is held until the response body ends.
    fn with_guard(self, call: InFlightRequest) -> Self {
        Self { call: Some(call), ..self }
    }
}

impl Future for ResponseFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(mut response) = ready!(self.response.as_mut().poll(context));
        if response.extensions_mut().remove::<LargeResponse>().is_some() {
            self.response =
                Box::pin(async move { Ok(LargeResponse::encode_off_thread(response).await) });
            let Ok(written) = ready!(self.response.as_mut().poll(context));
            response = written;
        }
        if let Some(hint) = response.extensions_mut().remove::<watch::EncodingHint>() {
            response = response.map(|body| hint.wrap(body));
        }
        let response = with_etcd_status(response);
        Poll::Ready(Ok(match self.call.take() {
            Some(call) => call.attach(response, context),
            None => response,
        }))
    }
}

/// Replaces tonic's `OutOfRange` for an oversized message with `ResourceExhausted`, which etcd and
/// other gRPC servers return.
fn with_etcd_status(response: Response<Body>) -> Response<Body> {
    let headers = response.headers();
    let is_out_of_range = headers.get(Status::GRPC_STATUS).is_some_and(|code| code == "11");
    let message = headers.get(Status::GRPC_MESSAGE).and_then(|message| message.to_str().ok());
    let limit = message
        .filter(|message| is_out_of_range && message.starts_with("Error,"))
        .and_then(|message| message.rsplit("limit%20is:%20").next()?.split("%20").next());
    let Some(limit) = limit else { return response };
    let message = format!("grpc: received message larger than max ({limit})");
    Status::new(Code::ResourceExhausted, message).into_http()
}

/// Builds the routes for health, version and metrics, which expose no user data.
fn monitoring_routes(api: &Api, handle: &Handle) -> Router {
    let scraped = handle.clone();
    let metrics = async move |headers: http::HeaderMap| {
        let (media_type, page) = metrics_format::negotiate(&headers, scrape::render(&scraped));
        ([(CONTENT_TYPE, media_type)], page)
    };
    Router::new()
        .route("/version", get(version))
        .route("/metrics", get(metrics))
        .merge(health::router(api.clone()))
}

/// Serves metrics, version, HTTP health and gRPC health without TLS until `shutdown` resolves. The
/// client API is not available on this listener.
///
/// # Errors
/// Fails if the listener cannot be registered with the runtime.
pub async fn serve_monitoring(
    listener: std::net::TcpListener,
    handle: Handle,
    shutdown: impl Future<Output = ()>,
) -> std::io::Result<()> {
    const CONNECTIONS: usize = 256;
    listener.set_nonblocking(true)?;
    let limits = Limits { connections: CONNECTIONS, ..Limits::default() };
    let services = Services::for_monitoring(handle, &limits);
    serve(listener.try_into()?, None, services, limits, shutdown).await;
    Ok(())
}

async fn version() -> impl IntoResponse {
    Json(json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_VERSION,
        "althing": env!("CARGO_PKG_VERSION"),
    }))
}

async fn not_found(request: axum::extract::Request) -> axum::response::Response {
    if gateway::is_grpc(request.headers()) {
        let path = request.uri().path();
        return Status::unimplemented(format!("althing does not serve {path} yet")).into_http();
    }
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}
