//! What probes and scrapers get from a node that does not serve yet.

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use http::{Request, StatusCode};
use serde_json::json;

use super::{gateway, metrics_format, scrape};

/// Returns whether a connection that starts with these bytes asks for a probe or the metrics.
pub(super) fn is_probe(first: &[u8]) -> bool {
    let path = first.split(|it| *it == b' ').nth(1).unwrap_or_default();
    ["/livez", "/readyz", "/health", "/metrics"].iter().any(|it| path.starts_with(it.as_bytes()))
}

/// The node is live, because a restart would not help, and is not ready.
pub(super) fn respond<B>(request: &Request<B>, reason: &str) -> Response {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    match request.uri().path() {
        _ if gateway::is_grpc(request.headers()) => tonic::Status::unavailable(reason).into_http(),
        "/livez" | "/livez/serializable_read" => "ok".into_response(),
        "/metrics" => {
            let (media_type, page) =
                metrics_format::negotiate(request.headers(), scrape::render_starting());
            ([(http::header::CONTENT_TYPE, media_type)], page).into_response()
        }
        "/health" => {
            (unavailable, Json(json!({ "health": "false", "reason": reason }))).into_response()
        }
        _ => (unavailable, format!("[-]started failed: {reason}\n")).into_response(),
    }
}
