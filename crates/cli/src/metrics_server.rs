//! The `--listen-metrics` option of the commands that run the library for a long time.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use clap::Args;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::net::TcpListener;

use crate::failure::{Failure, Kind};
use crate::input;

/// The interval for aggregating histogram samples, which would otherwise accumulate between
/// scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Histogram bucket bounds in seconds. A service call can take up to ten seconds.
const BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The content type of Prometheus's text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The `--listen-metrics` option.
#[derive(Args, Clone, Debug)]
pub(crate) struct MetricsArguments {
    /// Serve /metrics and /livez at this address, without authentication
    #[arg(long, value_name = "HOST:PORT", value_parser = input::parse_normalized::<SocketAddr>)]
    listen_metrics: Option<SocketAddr>,
}

impl MetricsArguments {
    /// Serves the library's metrics in the background, if the option is given.
    pub(crate) async fn start(&self) -> Result<(), Failure> {
        let Some(address) = self.listen_metrics else { return Ok(()) };
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Failure::new(Kind::Other, format!("cannot listen on {address}")).cause(error)
        })?;
        let metrics = install_recorder()?;
        tokio::spawn(run_upkeep(metrics.clone()));
        tokio::spawn(axum::serve(listener, process_routes(metrics)).into_future());
        Ok(())
    }
}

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

/// Returns the routes `/livez` and `/metrics`.
pub(crate) fn process_routes(metrics: PrometheusHandle) -> Router {
    let page = async move || ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], metrics.render());
    Router::new().route("/livez", get(async || "ok\n")).route("/metrics", get(page))
}
