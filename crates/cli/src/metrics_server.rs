//! The `--listen-metrics` option of the commands that run the library for a long time.

use std::net::SocketAddr;

use clap::Args;
use tokio::net::TcpListener;

use crate::failure::{Failure, Kind};
use crate::input;
use crate::txn::monitoring;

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
        let metrics = monitoring::install_recorder()?;
        tokio::spawn(monitoring::run_upkeep(metrics.clone()));
        tokio::spawn(axum::serve(listener, monitoring::process_routes(metrics)).into_future());
        Ok(())
    }
}
