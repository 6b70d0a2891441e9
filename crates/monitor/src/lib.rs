//! `/metrics`, `/livez` and `/readyz` of a long-running process, for the command and Python.
//!
//! A process is *live* unless only a restart helps, so an outage of the engine leaves it live. It
//! is *ready* while it can do its work.

mod children;
mod server;

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::{Althing, Error, ErrorKind};
use althing_macros::compile_once;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

pub use self::server::{routes, serve};

const BEAT: Duration = Duration::from_secs(1);
/// The time without a beat from which a process is stuck.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The pause between two requests that test the engine, and the time that each may take.
const PING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));
/// The library's gauge of the requests that it repeats.
const FAILING: &str = "althing_requests_failing";
const STOPPING: &str = "it is stopping";
/// The bounds of histograms, in seconds.
const BUCKETS: &[f64] = &[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0,
];

/// Watches this process.
#[derive(Clone)]
pub struct Monitor {
    recorder: PrometheusHandle,
    state: Arc<Mutex<State>>,
}

struct State {
    beat: Instant,
    obstacle: Option<String>,
    is_stopping: bool,
}

/// What the three routes say at one moment. Anybody can read it, so it quotes no error.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    /// In Prometheus's text format.
    pub metrics: String,
    /// Why it is not live.
    pub stuck: Option<String>,
    /// Why it is not ready.
    pub obstacle: Option<String>,
}

impl Monitor {
    /// Installs the global recorder. Poll [`Self::beat`] from now on.
    ///
    /// # Errors
    /// The process has a recorder already.
    pub fn install() -> Result<Self, Error> {
        let builder = PrometheusBuilder::new().set_buckets(BUCKETS);
        let recorder = builder.and_then(PrometheusBuilder::install_recorder).map_err(|error| {
            Error::new(ErrorKind::Server, "cannot install the metrics recorder").with_source(error)
        })?;
        althing::queue::wait_for_scrapes();
        let obstacle = Some("it is starting".to_owned());
        Ok(Self {
            recorder,
            state: Arc::new(State { beat: Instant::now(), obstacle, is_stopping: false }.into()),
        })
    }

    /// Proves without end that the runtime which polls it runs, and that the log takes lines.
    pub async fn beat(self) {
        loop {
            // A thread that waits for a full pipe holds this lock.
            let _ = tokio::task::spawn_blocking(|| drop(std::io::stderr().lock())).await;
            self.state.lock().beat = Instant::now();
            // Samples of histograms would pile up between scrapes.
            self.recorder.run_upkeep();
            sleep(BEAT).await;
        }
    }

    /// Makes the process ready whenever the engine responds, without end.
    #[compile_once]
    pub async fn follow(self, althing: Althing) {
        let mut was_allowed = false;
        loop {
            let response = timeout(PING.1, althing.kv().get("althing/health")).await;
            was_allowed |= matches!(response, Ok(Ok(_)));
            let fault = match response {
                Ok(Err(error)) if error.is_transient() => Some("it is down, or no primary"),
                Ok(Err(error)) if error.kind() == ErrorKind::Server => Some("it fails requests"),
                Ok(Err(_)) if was_allowed => Some("it denies access"),
                // A broker has no keys, and a worker needs no right to this one.
                Ok(_) => None,
                Err(_) => Some("it does not respond"),
            };
            self.state.lock().obstacle = fault.map(|it| format!("the engine is unavailable: {it}"));
            sleep(PING.0).await;
        }
    }

    /// Makes a process ready that follows no engine.
    pub fn set_started(&self) {
        self.state.lock().obstacle = None;
    }

    /// Ends its readiness for good.
    pub fn set_stopping(&self) {
        self.state.lock().is_stopping = true;
    }

    /// Returns the state now.
    pub fn vitals(&self) -> Vitals {
        let metrics = self.recorder.render();
        let state = self.state.lock();
        let stuck = (state.beat.elapsed() > SILENCE_MAX)
            .then(|| "its threads or its log are blocked".to_owned());
        let failing = metrics
            .lines()
            .filter_map(|it| it.strip_prefix(FAILING))
            .find(|it| !it.ends_with(" 0"));
        let obstacle = match &state.obstacle {
            _ if state.is_stopping => Some(STOPPING.to_owned()),
            Some(obstacle) => Some(obstacle.clone()),
            None => {
                failing.and_then(|it| it.split('"').nth(1)).map(|it| format!("{it}; see the log"))
            }
        };
        Vitals { metrics, stuck, obstacle }
    }
}
