//! The `/livez`, `/readyz` and `/metrics` routes of `althing txn serve`.

use std::time::Duration;

use althing::services::Coordinator;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use metrics_exporter_prometheus::PrometheusHandle;

use crate::metrics_server::process_routes;

/// Maximum time for the engine to respond to a readiness check.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the router for the health checks and metrics.
pub(super) fn routes(coordinator: Coordinator, metrics: PrometheusHandle) -> Router {
    let readiness = Router::new().route("/readyz", get(ready)).with_state(coordinator);
    process_routes(metrics).merge(readiness)
}

/// Reports ready if the engine responds, because accepting a transaction needs the engine.
async fn ready(State(coordinator): State<Coordinator>) -> (StatusCode, String) {
    let result = tokio::time::timeout(READY_TIMEOUT, coordinator.status("readyz")).await;
    let cause = match result {
        Ok(Ok(_)) => return (StatusCode::OK, "ok\n".to_owned()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {READY_TIMEOUT:?}"),
    };
    (StatusCode::SERVICE_UNAVAILABLE, format!("the engine is unavailable: {cause}\n"))
}
