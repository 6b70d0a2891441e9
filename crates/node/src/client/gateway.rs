//! etcd's JSON gateway: the gRPC calls as POST requests with JSON bodies.
//!
//! Responses match etcd 3.4 and 3.5, including error bodies and status codes. Several clients use
//! only this gateway: Patroni and the PHP, Perl and Lua clients.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, post};
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, StatusCode, header::CONTENT_TYPE};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

use super::blocking::run_blocking;
use super::credentials::Credentials;
use super::json::parse;
use super::{Api, MESSAGE_BYTES_MAX, json_stream, response_size};

/// Builds the route for a unary method of [`Api`].
macro_rules! unary {
    ($api:expr, $method:ident) => {
        unary(
            $api,
            |api, credentials, request| async move { api.$method(credentials, request).await },
        )
    };
}

/// Builds the gateway routes under `/v3` and under `/v3beta`, which etcd 3.4 still serves.
pub(super) fn router(api: &Api) -> Router {
    ["/v3", "/v3beta"]
        .into_iter()
        .fold(Router::new(), |router, version| router.nest(version, routes(api)))
}

fn routes(api: &Api) -> Router {
    Router::new()
        .route("/kv/range", unary!(api, range))
        .route("/kv/put", unary!(api, put))
        .route("/kv/deleterange", unary!(api, delete_range))
        .route("/kv/txn", unary!(api, txn))
        .route("/kv/compaction", unary!(api, compact))
        .route("/maintenance/status", unary!(api, status))
        .route("/maintenance/alarm", unary!(api, alarm))
        .route("/maintenance/downgrade", unary!(api, downgrade))
        .route("/maintenance/snapshot", snapshot_route(api))
        .route(
            "/watch",
            streaming_route(api, |api, credentials, requests| {
                api.watch(credentials, requests).map(|message| message.map(pb::WatchResponse::from))
            }),
        )
        .route("/lease/grant", unary!(api, lease_grant))
        .route("/lease/revoke", unary!(api, lease_revoke))
        .route("/kv/lease/revoke", unary!(api, lease_revoke))
        .route(
            "/lease/keepalive",
            streaming_route(api, |api, credentials, requests| {
                api.lease_keep_alive(credentials, requests)
            }),
        )
        .route("/lease/timetolive", unary!(api, lease_time_to_live))
        .route("/kv/lease/timetolive", unary!(api, lease_time_to_live))
        .route("/lease/leases", unary!(api, lease_leases))
        .route("/kv/lease/leases", unary!(api, lease_leases))
        .route("/maintenance/defragment", unary!(api, defragment))
        .route("/maintenance/hash", unary(api, hash_or_hash_kv))
        .route("/maintenance/hashkv", unary!(api, hash_kv))
        .merge(member_routes(api))
        .merge(lock_routes(api))
        .merge(user_routes(api))
        .merge(role_routes(api))
        .fallback(unknown_route)
}

/// Builds the routes for membership and leadership transfer.
fn member_routes(api: &Api) -> Router {
    Router::new()
        .route("/cluster/member/add", unary!(api, member_add))
        .route("/cluster/member/remove", unary!(api, member_remove))
        .route("/cluster/member/update", unary!(api, member_update))
        .route("/cluster/member/list", unary!(api, member_list))
        .route("/cluster/member/promote", unary!(api, member_promote))
        .route("/maintenance/transfer-leadership", unary!(api, move_leader))
}

/// Builds the routes for locks and elections.
fn lock_routes(api: &Api) -> Router {
    Router::new()
        .route("/lock/lock", unary!(api, lock))
        .route("/lock/unlock", unary!(api, unlock))
        .route("/election/campaign", unary!(api, campaign))
        .route("/election/proclaim", unary!(api, proclaim))
        .route("/election/leader", unary!(api, leader))
        .route("/election/resign", unary!(api, resign))
        .route("/election/observe", observe_route(api))
}

/// Builds the routes for authentication and users.
fn user_routes(api: &Api) -> Router {
    Router::new()
        .route("/auth/enable", unary!(api, auth_enable))
        .route("/auth/disable", unary!(api, auth_disable))
        .route("/auth/status", unary!(api, auth_status))
        .route("/auth/authenticate", unary!(api, authenticate))
        .route("/auth/user/add", unary!(api, user_add))
        .route("/auth/user/get", unary!(api, user_get))
        .route("/auth/user/list", unary!(api, user_list))
        .route("/auth/user/delete", unary!(api, user_delete))
        .route("/auth/user/changepw", unary!(api, user_change_password))
        .route("/auth/user/grant", unary!(api, user_grant_role))
        .route("/auth/user/revoke", unary!(api, user_revoke_role))
}

/// Builds the routes for roles.
fn role_routes(api: &Api) -> Router {
    Router::new()
        .route("/auth/role/add", unary!(api, role_add))
        .route("/auth/role/get", unary!(api, role_get))
        .route("/auth/role/list", unary!(api, role_list))
        .route("/auth/role/delete", unary!(api, role_delete))
        .route("/auth/role/grant", unary!(api, role_grant_permission))
        .route("/auth/role/revoke", unary!(api, role_revoke_permission))
}

/// Serves Hash. A request with a revision means HashKV, which has the same path in etcd 3.4.
async fn hash_or_hash_kv(
    api: Api,
    credentials: Credentials,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, Status> {
    if request.revision != 0 {
        return api.hash_kv(credentials, request).await;
    }
    let pb::HashResponse { header, hash } = api.hash(credentials, pb::HashRequest {}).await?;
    // JSON omits a zero, so this is the JSON form of a `HashResponse`.
    Ok(pb::HashKvResponse { header, hash, ..Default::default() })
}

fn snapshot_route(api: &Api) -> MethodRouter {
    let api = api.clone();
    post(move |request: Request| async move {
        let credentials = Credentials::from_http(request.headers(), request.extensions());
        let format = super::snapshot::requested_format(request.headers());
        let stream = match read_request::<pb::SnapshotRequest>(request.into_body()).await {
            Ok(_) => api.snapshot(credentials, format).await,
            Err(status) => Err(status),
        };
        match stream {
            Ok(stream) => ndjson_response(stream).await,
            Err(status) => json_error(&status),
        }
    })
}

fn observe_route(api: &Api) -> MethodRouter {
    let api = api.clone();
    post(move |request: Request| async move {
        let credentials = Credentials::from_http(request.headers(), request.extensions());
        match read_request(request.into_body()).await {
            Ok(request) => ndjson_response(api.observe(credentials, request)).await,
            Err(status) => json_error(&status),
        }
    })
}

/// Builds a route for a bidirectional streaming call.
fn streaming_route<Q, A, F, S>(api: &Api, method: F) -> MethodRouter
where
    Q: DeserializeOwned + Default + Send + 'static,
    A: Message + Serialize + 'static,
    F: Fn(Api, Credentials, ReceiverStream<Result<Q, Status>>) -> S + Clone + Send + Sync + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let api = api.clone();
    post(move |request: Request| async move {
        let credentials = Credentials::from_http(request.headers(), request.extensions());
        ndjson_response(method(api, credentials, json_stream::read(request.into_body()))).await
    })
}

/// Streams responses as newline-delimited JSON. The HTTP head waits for the first response, and
/// takes its status code from it.
async fn ndjson_response<A>(
    responses: impl Stream<Item = Result<A, Status>> + Send + 'static,
) -> Response
where
    A: Message + Serialize + 'static,
{
    let mut responses = Box::pin(responses);
    let first = responses.next().await;
    let refused = first.as_ref().and_then(|first| first.as_ref().err());
    let code = refused.map_or(StatusCode::OK, |status| http_status(status.code()));
    let lines = tokio_stream::iter(first).chain(responses).then(|response| async {
        let line = match response {
            Ok(response) if response_size::is_large(&response) => {
                run_blocking(|| move || result_line(&response)).await.flatten()
            }
            response => response.and_then(|response| result_line(&response)),
        };
        let mut line = line.unwrap_or_else(|status| error_line(&status));
        line.push(b'\n');
        Ok::<_, Infallible>(line)
    });
    let content_type = (CONTENT_TYPE, HeaderValue::from_static("application/json"));
    (code, [content_type], Body::from_stream(lines)).into_response()
}

fn result_line(response: &impl Serialize) -> Result<Vec<u8>, Status> {
    to_json(&BTreeMap::from([("result", response)]))
}

fn error_line(status: &Status) -> Vec<u8> {
    let http = http_status(status.code());
    let line = json!({ "error": {
        "grpc_code": status.code() as i32,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    } });
    line.to_string().into_bytes()
}

/// Builds a route for a unary call.
fn unary<Q, A, F, R>(api: &Api, method: F) -> MethodRouter
where
    Q: DeserializeOwned + Default + Send + 'static,
    A: Message + Serialize + 'static,
    F: Fn(Api, Credentials, Q) -> R + Send + Sync + 'static,
    R: Future<Output = Result<A, Status>> + Send + 'static,
{
    let api = api.clone();
    unary_route(
        api.limits.message_bytes(),
        Arc::new(move |credentials, body| {
            let call = method(api.clone(), credentials, parse(body)?);
            Ok(Box::pin(async move { Ok(Box::new(call.await?) as _) }))
        }),
    )
}

/// A unary call with its message types erased. It parses the request body and starts the call.
///
/// A generic handler would compile axum's and tokio's machinery once for each of some fifty routes.
type UnaryCall = dyn Fn(Credentials, &[u8]) -> Result<PendingResponse, Status> + Send + Sync;

type PendingResponse = BoxFuture<'static, Result<Box<dyn JsonMessage>, Status>>;

/// A response message of any type.
trait JsonMessage: Send {
    fn is_large(&self) -> bool;
    fn to_json(&self) -> Result<Vec<u8>, Status>;
}

impl<A: Message + Serialize + 'static> JsonMessage for A {
    fn is_large(&self) -> bool {
        response_size::is_large(self)
    }

    fn to_json(&self) -> Result<Vec<u8>, Status> {
        to_json(self)
    }
}

fn unary_route(message_bytes: usize, call: Arc<UnaryCall>) -> MethodRouter {
    post(move |request: Request| async move {
        match run_unary(&*call, request, message_bytes).await {
            Ok(body) => json_response(StatusCode::OK, body),
            Err(status) => json_error(&status),
        }
    })
}

async fn run_unary(
    call: &UnaryCall,
    request: Request,
    message_bytes: usize,
) -> Result<Vec<u8>, Status> {
    let credentials = Credentials::from_http(request.headers(), request.extensions());
    let pending = call(credentials, &read_body(request.into_body(), message_bytes).await?)?;
    let response = pending.await?;
    if response.is_large() {
        return run_blocking(|| move || response.to_json()).await?;
    }
    response.to_json()
}

/// Maximum time to receive a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

async fn read_request<Q: DeserializeOwned + Default>(body: Body) -> Result<Q, Status> {
    parse(&read_body(body, MESSAGE_BYTES_MAX).await?)
}

async fn read_body(body: Body, message_bytes: usize) -> Result<Bytes, Status> {
    // This allows for the overhead of Base64 and JSON.
    let bytes_max = message_bytes.saturating_mul(2);
    tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, bytes_max))
        .await
        .map_err(|_| Status::deadline_exceeded("timed out reading the request body"))?
        .map_err(|_| {
            Status::resource_exhausted(format!(
                "the request body is incomplete or exceeds {bytes_max} bytes"
            ))
        })
}

fn to_json(response: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(response).map_err(|error| Status::internal(error.to_string()))
}

/// Whether the headers have a gRPC content type.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Builds an error response as gRPC or JSON, depending on the content type in `headers`.
pub(super) fn error_response(
    headers: &HeaderMap,
    status: Status,
) -> http::Response<tonic::body::Body> {
    if is_grpc(headers) {
        return status.into_http();
    }
    json_error(&status).map(tonic::body::Body::new)
}

/// Builds an error response in the gateway's JSON format.
pub(super) fn json_error(status: &Status) -> Response {
    let body = json!({
        "error": status.message(),
        "code": status.code() as i32,
        "message": status.message(),
    });
    json_response(http_status(status.code()), body.to_string().into_bytes())
}

fn json_response(status: StatusCode, body: Vec<u8>) -> Response {
    let content_type = (CONTENT_TYPE, HeaderValue::from_static("application/json"));
    (status, [content_type], body).into_response()
}

/// Maps a gRPC code to the HTTP status that grpc-gateway uses.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

async fn unknown_route(request: Request) -> Response {
    let path = request.uri().path();
    let known = ["/cluster/", "/maintenance/"];
    if known.into_iter().any(|prefix| path.starts_with(prefix)) {
        return json_error(&Status::unimplemented(format!("althing does not serve {path} yet")));
    }
    StatusCode::NOT_FOUND.into_response()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn an_error_body_has_the_message_and_the_grpc_code() {
        let response = json_error(&Status::out_of_range("too far"));
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/json");
        let body = to_bytes(response.into_body(), 1000).await.expect("a small body");
        let body: Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(body, json!({ "error": "too far", "code": 11, "message": "too far" }));
    }
}
