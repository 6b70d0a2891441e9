//! etcd's JSON gateway: the gRPC calls as POST requests with JSON bodies.
//!
//! Responses match etcd 3.4 and 3.5, including error bodies and status codes. Several clients use
//! only this gateway: Patroni and the PHP, Perl and Lua clients.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, post};
use http::{HeaderMap, HeaderValue, StatusCode, header::CONTENT_TYPE};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

use super::beside::beside;
use super::credentials::Credentials;
use super::json::parse;
use super::outgoing::Large;
use super::{Api, MESSAGE_BYTES_MAX, json_stream};

/// Builds the gateway routes under `/v3` and under `/v3beta`, which etcd 3.4 still serves.
pub(super) fn router(api: &Api) -> Router {
    ["/v3", "/v3beta"]
        .into_iter()
        .fold(Router::new(), |router, version| router.nest(version, routes(api)))
}

fn routes(api: &Api) -> Router {
    Router::new()
        .route(
            "/kv/range",
            call(api, |api, who, request| async move { api.range(who, request).await }),
        )
        .route("/kv/put", call(api, |api, who, request| async move { api.put(who, request).await }))
        .route(
            "/kv/deleterange",
            call(api, |api, who, request| async move { api.delete_range(who, request).await }),
        )
        .route("/kv/txn", call(api, |api, who, request| async move { api.txn(who, request).await }))
        .route(
            "/kv/compaction",
            call(api, |api, who, request| async move { api.compact(who, request).await }),
        )
        .route(
            "/maintenance/status",
            call(api, |api, who, request| async move { api.status(who, request).await }),
        )
        .route(
            "/maintenance/alarm",
            call(api, |api, who, request| async move { api.alarm(who, request).await }),
        )
        .route(
            "/maintenance/downgrade",
            call(api, |api, who, request| async move { api.downgrade(who, request).await }),
        )
        .route("/maintenance/snapshot", snapshot(api))
        .route("/watch", stream(api, |api, who, requests| api.watch(who, requests)))
        .route(
            "/lease/grant",
            call(api, |api, who, request| async move { api.lease_grant(who, request).await }),
        )
        .route("/lease/revoke", lease_revoke(api))
        .route("/kv/lease/revoke", lease_revoke(api))
        .route(
            "/lease/keepalive",
            stream(api, |api, who, requests| api.lease_keep_alive(who, requests)),
        )
        .route("/lease/timetolive", lease_time_to_live(api))
        .route("/kv/lease/timetolive", lease_time_to_live(api))
        .route("/lease/leases", lease_leases(api))
        .route("/kv/lease/leases", lease_leases(api))
        .route(
            "/maintenance/defragment",
            call(api, |api, who, request| async move { api.defragment(who, request).await }),
        )
        .route("/maintenance/hash", call(api, hash))
        .route(
            "/maintenance/hashkv",
            call(api, |api, who, request| async move { api.hash_kv(who, request).await }),
        )
        .merge(members(api))
        .merge(lines(api))
        .merge(users(api))
        .merge(roles(api))
        .fallback(not_served)
}

/// Builds the routes for membership and leadership transfer.
fn members(api: &Api) -> Router {
    Router::new()
        .route(
            "/cluster/member/add",
            call(api, |api, who, request| async move { api.member_add(who, request).await }),
        )
        .route(
            "/cluster/member/remove",
            call(api, |api, who, request| async move { api.member_remove(who, request).await }),
        )
        .route(
            "/cluster/member/update",
            call(api, |api, who, request| async move { api.member_update(who, request).await }),
        )
        .route(
            "/cluster/member/list",
            call(api, |api, who, request| async move { api.member_list(who, request).await }),
        )
        .route(
            "/cluster/member/promote",
            call(api, |api, who, request| async move { api.member_promote(who, request).await }),
        )
        .route(
            "/maintenance/transfer-leadership",
            call(api, |api, who, request| async move { api.move_leader(who, request).await }),
        )
}

/// Builds the routes for locks and elections.
fn lines(api: &Api) -> Router {
    Router::new()
        .route(
            "/lock/lock",
            call(api, |api, who, request| async move { api.lock(who, request).await }),
        )
        .route(
            "/lock/unlock",
            call(api, |api, who, request| async move { api.unlock(who, request).await }),
        )
        .route(
            "/election/campaign",
            call(api, |api, who, request| async move { api.campaign(who, request).await }),
        )
        .route(
            "/election/proclaim",
            call(api, |api, who, request| async move { api.proclaim(who, request).await }),
        )
        .route(
            "/election/leader",
            call(api, |api, who, request| async move { api.leader(who, request).await }),
        )
        .route(
            "/election/resign",
            call(api, |api, who, request| async move { api.resign(who, request).await }),
        )
        .route("/election/observe", observe(api))
}

/// Builds the routes for authentication and users.
fn users(api: &Api) -> Router {
    Router::new()
        .route(
            "/auth/enable",
            call(api, |api, who, request| async move { api.auth_enable(who, request).await }),
        )
        .route(
            "/auth/disable",
            call(api, |api, who, request| async move { api.auth_disable(who, request).await }),
        )
        .route(
            "/auth/status",
            call(api, |api, who, request| async move { api.auth_status(who, request).await }),
        )
        .route(
            "/auth/authenticate",
            call(api, |api, who, request| async move { api.authenticate(who, request).await }),
        )
        .route(
            "/auth/user/add",
            call(api, |api, who, request| async move { api.user_add(who, request).await }),
        )
        .route(
            "/auth/user/get",
            call(api, |api, who, request| async move { api.user_get(who, request).await }),
        )
        .route(
            "/auth/user/list",
            call(api, |api, who, request| async move { api.user_list(who, request).await }),
        )
        .route(
            "/auth/user/delete",
            call(api, |api, who, request| async move { api.user_delete(who, request).await }),
        )
        .route(
            "/auth/user/changepw",
            call(
                api,
                |api, who, request| async move { api.user_change_password(who, request).await },
            ),
        )
        .route(
            "/auth/user/grant",
            call(api, |api, who, request| async move { api.user_grant_role(who, request).await }),
        )
        .route(
            "/auth/user/revoke",
            call(api, |api, who, request| async move { api.user_revoke_role(who, request).await }),
        )
}

/// Builds the routes for roles.
fn roles(api: &Api) -> Router {
    Router::new()
        .route(
            "/auth/role/add",
            call(api, |api, who, request| async move { api.role_add(who, request).await }),
        )
        .route(
            "/auth/role/get",
            call(api, |api, who, request| async move { api.role_get(who, request).await }),
        )
        .route(
            "/auth/role/list",
            call(api, |api, who, request| async move { api.role_list(who, request).await }),
        )
        .route(
            "/auth/role/delete",
            call(api, |api, who, request| async move { api.role_delete(who, request).await }),
        )
        .route(
            "/auth/role/grant",
            call(
                api,
                |api, who, request| async move { api.role_grant_permission(who, request).await },
            ),
        )
        .route(
            "/auth/role/revoke",
            call(
                api,
                |api, who, request| async move { api.role_revoke_permission(who, request).await },
            ),
        )
}

/// Serves Hash. A request with a revision means HashKV, which has the same path in etcd 3.4.
async fn hash(
    api: Api,
    who: Credentials,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, Status> {
    if request.revision != 0 {
        return api.hash_kv(who, request).await;
    }
    let pb::HashResponse { header, hash } = api.hash(who, pb::HashRequest {}).await?;
    // JSON omits a zero, so this is the JSON form of a `HashResponse`.
    Ok(pb::HashKvResponse { header, hash, compact_revision: 0 })
}

fn lease_revoke(api: &Api) -> MethodRouter {
    call(api, |api, who, request| async move { api.lease_revoke(who, request).await })
}

fn lease_time_to_live(api: &Api) -> MethodRouter {
    call(api, |api, who, request| async move { api.lease_time_to_live(who, request).await })
}

fn lease_leases(api: &Api) -> MethodRouter {
    call(api, |api, who, request| async move { api.lease_leases(who, request).await })
}

fn snapshot(api: &Api) -> MethodRouter {
    let api = api.clone();
    post(move |request: Request| async move {
        let who = Credentials::found(request.headers(), request.extensions());
        let stream = match read::<pb::SnapshotRequest>(request.into_body()).await {
            Ok(_) => api.snapshot(who).await,
            Err(status) => Err(status),
        };
        match stream {
            Ok(stream) => as_lines(stream).await,
            Err(status) => failure(&status),
        }
    })
}

fn observe(api: &Api) -> MethodRouter {
    let api = api.clone();
    post(move |request: Request| async move {
        let who = Credentials::found(request.headers(), request.extensions());
        match read(request.into_body()).await {
            Ok(request) => as_lines(api.observe(who, request)).await,
            Err(status) => failure(&status),
        }
    })
}

/// Builds a route for a bidirectional streaming call.
fn stream<Q, A, F, S>(api: &Api, method: F) -> MethodRouter
where
    Q: DeserializeOwned + Default + Send + 'static,
    A: Message + Serialize + 'static,
    F: Fn(Api, Credentials, ReceiverStream<Result<Q, Status>>) -> S + Clone + Send + Sync + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let api = api.clone();
    post(move |request: Request| async move {
        let who = Credentials::found(request.headers(), request.extensions());
        as_lines(method(api, who, json_stream::read(request.into_body()))).await
    })
}

/// Streams responses as newline-delimited JSON. The HTTP head waits for the first response, and
/// takes its status code from it.
async fn as_lines<A>(answers: impl Stream<Item = Result<A, Status>> + Send + 'static) -> Response
where
    A: Message + Serialize + 'static,
{
    let mut answers = Box::pin(answers);
    let first = answers.next().await;
    let refused = first.as_ref().and_then(|first| first.as_ref().err());
    let code = refused.map_or(StatusCode::OK, |status| http_status(status.code()));
    let lines = tokio_stream::iter(first).chain(answers).then(|answer| async {
        let line = match answer {
            Ok(answer) if Large::is(&answer) => {
                beside(|| move || result_line(&answer)).await.flatten()
            }
            answer => answer.and_then(|answer| result_line(&answer)),
        };
        let mut line = line.unwrap_or_else(|status| error_line(&status));
        line.push(b'\n');
        Ok::<_, Infallible>(line)
    });
    let content_type = (CONTENT_TYPE, HeaderValue::from_static("application/json"));
    (code, [content_type], Body::from_stream(lines)).into_response()
}

fn result_line(answer: &impl Serialize) -> Result<Vec<u8>, Status> {
    written(&BTreeMap::from([("result", answer)]))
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
fn call<Q, A, F, R>(api: &Api, method: F) -> MethodRouter
where
    Q: DeserializeOwned + Default + Send + 'static,
    A: Message + Serialize + 'static,
    F: Fn(Api, Credentials, Q) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<A, Status>> + Send + 'static,
{
    let api = api.clone();
    post(move |request: Request| async move {
        let who = Credentials::found(request.headers(), request.extensions());
        let answer = match read(request.into_body()).await {
            Ok(request) => method(api, who, request).await,
            Err(status) => Err(status),
        };
        let body = match answer {
            Ok(answer) if Large::is(&answer) => beside(|| move || written(&answer)).await.flatten(),
            answer => answer.and_then(|answer| written(&answer)),
        };
        match body {
            Ok(body) => as_json(StatusCode::OK, body),
            Err(status) => failure(&status),
        }
    })
}

/// Maximum size of a request body in bytes. It allows for the overhead of Base64 and JSON.
const BODY_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;

/// Maximum time to receive a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

async fn read<Q: DeserializeOwned + Default>(body: Body) -> Result<Q, Status> {
    let body = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES_MAX))
        .await
        .map_err(|_| Status::deadline_exceeded("timed out reading the request body"))?
        .map_err(|_| {
            Status::resource_exhausted(format!(
                "the request body is incomplete or exceeds {BODY_BYTES_MAX} bytes"
            ))
        })?;
    parse(&body)
}

fn written(answer: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(answer).map_err(|error| Status::internal(error.to_string()))
}

/// Whether the headers have a gRPC content type.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Builds an error response as gRPC or JSON, depending on the content type in `headers`.
pub(super) fn refused(headers: &HeaderMap, status: Status) -> http::Response<tonic::body::Body> {
    if is_grpc(headers) {
        return status.into_http();
    }
    failure(&status).map(tonic::body::Body::new)
}

/// Builds an error response in the gateway's JSON format.
pub(super) fn failure(status: &Status) -> Response {
    let body = json!({
        "error": status.message(),
        "code": status.code() as i32,
        "message": status.message(),
    });
    as_json(http_status(status.code()), body.to_string().into_bytes())
}

fn as_json(status: StatusCode, body: Vec<u8>) -> Response {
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

async fn not_served(request: Request) -> Response {
    let path = request.uri().path();
    let known = ["/cluster/", "/maintenance/"];
    if known.into_iter().any(|prefix| path.starts_with(prefix)) {
        return failure(&Status::unimplemented(format!("althing does not serve {path} yet")));
    }
    StatusCode::NOT_FOUND.into_response()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn an_error_names_itself_twice_and_gives_its_code() {
        let answer = failure(&Status::out_of_range("too far"));
        assert_eq!(answer.status(), StatusCode::BAD_REQUEST);
        assert_eq!(answer.headers()[CONTENT_TYPE], "application/json");
        let body = to_bytes(answer.into_body(), 1000).await.expect("a small body");
        let body: Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(body, json!({ "error": "too far", "code": 11, "message": "too far" }));
    }
}
