//! The `--listen-metrics` option of the commands that run for a long time.

use std::net::SocketAddr;
use std::sync::{Once, OnceLock};

use althing::Althing;
use althing_monitor::Monitor;
use clap::Args;

use crate::failure::Failure;
use crate::input;

static MONITOR: OnceLock<Monitor> = OnceLock::new();

/// The `--listen-metrics` option.
#[derive(Args, Clone, Debug)]
pub(crate) struct MetricsArguments {
    /// Serve /metrics, /livez and /readyz at this address, without authentication
    #[arg(long, value_name = "HOST:PORT", value_parser = input::parse_normalized::<SocketAddr>)]
    pub(crate) listen_metrics: Option<SocketAddr>,
}

impl MetricsArguments {
    /// Serves the routes if the option is given. Call it before the command connects.
    pub(crate) fn start(&self) -> Result<(), Failure> {
        let Some(address) = self.listen_metrics else { return Ok(()) };
        let monitor = install()?;
        let routes = althing_monitor::routes(|_| std::future::ready(monitor.vitals()));
        Ok(althing_monitor::serve(address, routes)?)
    }
}

/// Starts to watch this process.
pub(crate) fn install() -> Result<&'static Monitor, Failure> {
    let monitor = Monitor::install()?;
    althing_spawn::task(monitor.clone().beat());
    Ok(MONITOR.get_or_init(|| monitor))
}

pub(crate) fn current() -> Option<&'static Monitor> {
    MONITOR.get()
}

/// Ties the readiness to the command's first connection.
pub(crate) fn follow(althing: &Althing) {
    static FIRST: Once = Once::new();
    if let Some(monitor) = current() {
        FIRST.call_once(|| drop(althing_spawn::task(monitor.clone().follow(althing.clone()))));
    }
}
