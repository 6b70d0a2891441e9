//! The HTTP API of `althing txn serve`. `description.json` is its OpenAPI description.

use std::sync::Arc;
use std::time::Duration;

use althing::services::{Coordinator, Plan, Reply, TRACE_HEADERS, Targets};
use althing::{Error, ErrorKind};
use althing_console::Token;
use axum::extract::{DefaultBodyLimit, FromRef, Path, Query, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::grpc;
use super::hosts::AllowedHosts;
use super::listing::{ListArguments, list_json};
use super::openapi::DESCRIPTION;
use crate::output::redact;

/// Maximum size of a request body, in bytes.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// The default time after which an undecided TCC transaction is cancelled.
pub(super) const TCC_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// The body of `POST /v1/transactions`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BeginBody {
    kind: String,
    id: String,
    steps: Option<Box<RawValue>>,
    timeout_seconds: Option<u64>,
    /// It is parsed later, because an error here would quote the secrets.
    headers: Option<Box<RawValue>>,
    wait_seconds: Option<u64>,
}

/// The query of `GET /v1/transactions/{id}`.
#[derive(Debug, Deserialize)]
struct ShowQuery {
    wait_seconds: Option<u64>,
}

/// What both APIs serve.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) coordinator: Coordinator,
    pub(super) targets: Arc<Targets>,
}

impl FromRef<Api> for Coordinator {
    fn from_ref(api: &Api) -> Self {
        api.coordinator.clone()
    }
}

/// Returns the router for the HTTP and gRPC APIs.
pub(super) fn routes(api: Api, hosts: AllowedHosts, token: Option<Token>) -> Router {
    Router::new()
        .route(
            "/openapi.json",
            get(async || ([(header::CONTENT_TYPE, "application/json")], DESCRIPTION)),
        )
        .route("/v1/transactions", get(list).post(begin))
        .route("/v1/transactions/{id}", get(show).delete(forget))
        .route("/v1/transactions/{id}/reservations", post(reserve))
        .route("/v1/transactions/{id}/confirm", post(confirm))
        .route("/v1/transactions/{id}/cancel", post(cancel))
        .route("/v1/calls/{id}/{branch}/{operation}", post(answer))
        .route("/v1/retry", post(retry))
        .fallback(async || StatusCode::NOT_FOUND)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::map_response(errors_as_json))
        // gRPC is exempt: it has only POST requests, for which a browser sends `Origin`.
        .layer(middleware::from_fn_with_state(hosts, reject_unknown_hosts))
        .route_service(grpc::PATH, grpc::service(api.clone()))
        .layer(middleware::from_fn(reject_browser_requests))
        .layer(middleware::from_fn_with_state(token, reject_strangers))
        .with_state(api)
}

async fn reject_strangers(
    State(token): State<Option<Token>>,
    request: Request,
    next: Next,
) -> Response {
    if token.is_none_or(|token| token.is_borne_by(request.headers())) {
        return next.run(request).await;
    }
    let message = "the token is missing or wrong; send it as `Authorization: Bearer TOKEN`";
    if request.uri().path().starts_with(grpc::PATH.trim_end_matches("{method}")) {
        return tonic::Status::unauthenticated(message).into_http();
    }
    let error = ApiError(StatusCode::UNAUTHORIZED, message.to_owned());
    ([(header::WWW_AUTHENTICATE, "Bearer")], error).into_response()
}

async fn reject_unknown_hosts(
    State(hosts): State<AllowedHosts>,
    request: Request,
    next: Next,
) -> Response {
    if hosts.admit(&request) {
        return next.run(request).await;
    }
    let message = "the name in the `Host` header is not allowed; add it to --allow-host";
    ApiError(StatusCode::FORBIDDEN, message.to_owned()).into_response()
}

/// Rejects requests other than GET that have an `Origin` header, which only browsers send.
/// Otherwise any web page could confirm or cancel transactions through its visitor's browser.
async fn reject_browser_requests(request: Request, next: Next) -> Response {
    if request.method() == Method::GET || !request.headers().contains_key(header::ORIGIN) {
        return next.run(request).await;
    }
    let message = "browser requests are not allowed; a proxy can remove the `Origin` header";
    ApiError(StatusCode::FORBIDDEN, message.to_owned()).into_response()
}

/// Gives the plain-text errors of the router and its extractors the documented form.
async fn errors_as_json(response: Response) -> Response {
    let status = response.status();
    let is_json =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == "application/json");
    if is_json || !status.is_client_error() {
        return response;
    }
    let text = axum::body::to_bytes(response.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
    let message = match &*String::from_utf8_lossy(&text) {
        "" => format!("{status}; GET /openapi.json lists the requests"),
        text => text.to_owned(),
    };
    ApiError(status, message).into_response()
}

/// An error response: an HTTP status and a message.
struct ApiError(StatusCode, String);

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::Input => StatusCode::BAD_REQUEST,
            ErrorKind::Busy | ErrorKind::Aborted => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(status, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1 }))).into_response()
    }
}

type ApiResult = Result<Json<Value>, ApiError>;

fn not_found(id: &str) -> ApiError {
    ApiError(StatusCode::NOT_FOUND, format!("there is no transaction {id}"))
}

fn forbid(objection: Option<String>) -> Result<(), ApiError> {
    objection.map_or(Ok(()), |message| Err(ApiError(StatusCode::FORBIDDEN, message)))
}

async fn begin(
    State(Api { coordinator, targets }): State<Api>,
    request: HeaderMap,
    Json(body): Json<Box<RawValue>>,
) -> Result<(StatusCode, Response), ApiError> {
    let invalid = |message: &str| ApiError(StatusCode::BAD_REQUEST, redact(message));
    // serde would also fill the fields from an array.
    if !body.get().starts_with('{') {
        return Err(invalid("the body must be a JSON object"));
    }
    let BeginBody { kind, id, steps, timeout_seconds, headers, wait_seconds } =
        serde_json::from_str(body.get()).map_err(|error| invalid(&error.to_string()))?;
    let timeout = timeout_seconds.map(Duration::from_secs);
    match (&*kind, steps) {
        ("saga", Some(steps)) => {
            let headers = headers.as_deref().map_or("{}", RawValue::get);
            let plan = plan(steps.get(), headers, timeout, &request)?;
            forbid(targets.objection_to_plan(&plan))?;
            if let Some(limit) = wait_seconds.map(Duration::from_secs) {
                let status = coordinator.start_and_wait(&id, plan, limit).await?;
                return Ok((StatusCode::CREATED, json_response(status.outcome_to_json())));
            }
            coordinator.start(&id, plan).await?;
        }
        ("tcc", None) if headers.is_some() || wait_seconds.is_some() => {
            return Err(invalid("only a saga takes `headers` and `wait_seconds` here"));
        }
        ("tcc", None) => coordinator.begin(&id, timeout.unwrap_or(TCC_TIMEOUT_DEFAULT)).await?,
        _ => return Err(invalid("`kind` must be `saga` with `steps`, or `tcc` without them")),
    }
    Ok((StatusCode::CREATED, Json(json!({ "id": id })).into_response()))
}

/// Builds a plan from its parts in JSON. It continues the trace of the `request`.
pub(super) fn plan(
    steps: &str,
    headers: &str,
    timeout: Option<Duration>,
    request: &HeaderMap,
) -> Result<Plan, Error> {
    let mut plan = Plan::from_json(&format!(r#"{{"steps":{steps},"headers":{headers}}}"#))?;
    for name in TRACE_HEADERS {
        if let Some(value) = request.get(name).and_then(|it| it.to_str().ok()) {
            plan = plan.header(name, value.replace('\t', " "));
        }
    }
    Ok(timeout.into_iter().fold(plan, Plan::undo_after))
}

fn json_response(text: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

async fn list(
    State(coordinator): State<Coordinator>,
    Query(query): Query<ListArguments>,
) -> Result<Response, ApiError> {
    Ok(json_response(list_json(&query.find(&coordinator).await?)))
}

async fn show(
    State(coordinator): State<Coordinator>,
    Path(id): Path<String>,
    Query(ShowQuery { wait_seconds }): Query<ShowQuery>,
) -> Result<Response, ApiError> {
    let found = match wait_seconds {
        Some(seconds) => coordinator.wait(&id, Duration::from_secs(seconds)).await?,
        None => coordinator.status(&id).await?,
    };
    Ok(json_response(found.ok_or_else(|| not_found(&id))?.to_json()))
}

async fn forget(State(coordinator): State<Coordinator>, Path(id): Path<String>) -> ApiResult {
    if coordinator.forget(&id).await? { Ok(Json(json!({}))) } else { Err(not_found(&id)) }
}

async fn reserve(
    State(Api { coordinator, targets }): State<Api>,
    Path(id): Path<String>,
    Json(reservation): Json<Box<RawValue>>,
) -> ApiResult {
    forbid(targets.objection_to_reservation(reservation.get()))?;
    Ok(Json(json!({ "branch": coordinator.reserve_json(&id, reservation.get()).await? })))
}

async fn confirm(State(coordinator): State<Coordinator>, Path(id): Path<String>) -> ApiResult {
    coordinator.confirm(&id).await?;
    Ok(Json(json!({})))
}

async fn cancel(State(coordinator): State<Coordinator>, Path(id): Path<String>) -> ApiResult {
    coordinator.cancel(&id).await?;
    Ok(Json(json!({})))
}

async fn answer(
    State(coordinator): State<Coordinator>,
    Path(key): Path<Vec<String>>,
    Json(reply): Json<Box<RawValue>>,
) -> ApiResult {
    match coordinator.answer(&key.join("/"), Reply::from_json(reply.get())?).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(not_found(&key[0])),
        answered => Ok(answered.map(|()| Json(json!({})))?),
    }
}

async fn retry(State(coordinator): State<Coordinator>) -> ApiResult {
    coordinator.retry();
    Ok(Json(json!({})))
}
