//! The `/livez`, `/readyz` and `/metrics` routes of `althing txn serve`.

use std::time::Duration;

use althing::services::Coordinator;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::routing::get;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

use crate::failure::{Failure, Kind};

/// Maximum time for the engine to respond to a readiness check.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval for aggregating histogram samples, which would otherwise accumulate between
/// scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Histogram bucket bounds in seconds. A service call can take up to ten seconds.
const BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The content type of Prometheus's text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Installs the global Prometheus recorder.
pub(crate) fn install_recorder() -> Result<PrometheusHandle, Failure> {
    let builder = PrometheusBuilder::new().set_buckets(BUCKETS);
    let installed = builder.and_then(PrometheusBuilder::install_recorder);
    installed.map_err(|error| {
        Failure::new(Kind::Other, "cannot install the metrics recorder").cause(error)
    })
}

/// Aggregates histogram samples periodically. Never returns.
pub(crate) async fn run_upkeep(metrics: PrometheusHandle) {
    loop {
        tokio::time::sleep(UPKEEP_INTERVAL).await;
        metrics.run_upkeep();
    }
}

/// Returns the router for the health checks and metrics.
pub(super) fn routes(coordinator: Coordinator, metrics: PrometheusHandle) -> Router {
    let readiness = Router::new().route("/readyz", get(ready)).with_state(coordinator);
    process_routes(metrics).merge(readiness)
}

/// Returns the routes that need no coordinator.
pub(crate) fn process_routes(metrics: PrometheusHandle) -> Router {
    let page = async move || ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], metrics.render());
    Router::new().route("/livez", get(async || "ok\n")).route("/metrics", get(page))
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
