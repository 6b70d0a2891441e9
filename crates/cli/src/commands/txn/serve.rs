//! `althing txn serve`: runs a coordinator for sagas and TCC transactions.

use std::net::SocketAddr;
use std::num::NonZero;
use std::time::Duration;

use althing::services::Coordinator;
use althing::work::Worker;
use althing_monitor::Monitor;
use althing_process::signals::Signals;
use clap::Args;
use tokio::net::TcpListener;

use super::access::{AccessArguments, TlsListener};
use super::api::{self, Api};
use super::hosts::HostArguments;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::with_logging;
use crate::outcome::Outcome;
use crate::output::{remark, warn};
use crate::{duration, input, monitoring};

/// Maximum time for the running calls at shutdown, and then for leaving the election.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const SLOTS: NonZero<u32> = NonZero::new(Coordinator::SLOTS).expect("there are slots");

/// Arguments of `althing txn serve`.
#[derive(Args, Debug)]
#[command(after_help = "\
All state is stored on the engine, so several coordinators can share the work. On an engine without
queues, one calls the services, and another takes over if that one fails.

GET /openapi.json describes the HTTP API. The same address serves the gRPC API defined in
crates/cli/proto/transactions.proto, and /metrics, /livez and /readyz. /readyz succeeds while the
engine responds and the coordinator can take work.

Examples:
  althing txn serve --engine sqlite:txn.db
  althing txn serve --engine etcd://a,b,c --listen 0.0.0.0:7070 --token-file token
  curl -X POST localhost:7070/v1/transactions -H 'content-type: application/json' -d '{
    \"id\": \"order-17\", \"kind\": \"saga\",
    \"steps\": [ { \"do\": \"http://stock/take\", \"undo\": \"http://stock/put-back\" } ] }'")]
pub(crate) struct ServeArguments {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7070")]
    #[arg(value_parser = input::parse_normalized::<SocketAddr>)]
    listen: SocketAddr,
    #[command(flatten)]
    access: AccessArguments,
    #[command(flatten)]
    hosts: HostArguments,
    /// Transactions whose calls run at the same time; one path gets a quarter
    #[arg(short = 'j', long, value_name = "COUNT", default_value_t = SLOTS)]
    slots: NonZero<u32>,
    /// How long a finished transaction is kept, and its ID drops duplicates
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration::parse_age)]
    retention: Duration,
}

/// Serves requests until a shutdown signal arrives.
pub(super) async fn run(
    global: &GlobalArguments,
    arguments: ServeArguments,
) -> Result<Outcome, Failure> {
    with_logging("info", None, serve(global, arguments)).await
}

async fn serve(global: &GlobalArguments, arguments: ServeArguments) -> Result<Outcome, Failure> {
    let ServeArguments { listen, access, hosts, slots, retention } = arguments;
    let token = access.token()?;
    let targets = access.targets()?;
    let tls = access.tls()?;

    let monitor = monitoring::install()?;
    let althing = global.connect_when_free().await?;
    let coordinator = Coordinator::new(&althing);
    let listener = TcpListener::bind(listen).await.map_err(|error| {
        Failure::new(Kind::Other, format!("cannot listen on {listen}")).cause(error)
    })?;
    let address = listener.local_addr().map_err(|error| {
        Failure::new(Kind::Other, format!("cannot listen on {listen}")).cause(error)
    })?;

    if token.is_none() && !address.ip().to_canonical().is_loopback() {
        warn("anybody who reaches this address can start any call or task; add --token-file");
        coordinator.declare_open_api(address.to_string());
    }
    let scheme = if tls.is_some() { "https" } else { "http" };
    remark(format_args!("serving transactions at {scheme}://{address}/v1/transactions"));
    monitor.set_started();

    let mut signals = Signals::listen()?;
    let api = Api { coordinator: coordinator.clone(), targets: targets.into() };
    let routes = api::routes(api, hosts.into(), token).merge(probes(monitor, coordinator.clone()));
    let service = async {
        match tls {
            Some(tls) => axum::serve(TlsListener::new(listener, tls), routes).await,
            None => axum::serve(listener, routes).await,
        }
    };
    let worker = Worker::new(slots.get()).grace(SHUTDOWN_TIMEOUT);
    let stop = async {
        signals.received().await;
        worker.stop();
        tokio::time::timeout(2 * SHUTDOWN_TIMEOUT, signals.received()).await
    };
    let served = tokio::select! {
        () = coordinator.run_on(worker.clone(), retention) => Ok(()),
        served = service => served,
        _ = stop => Ok(()),
    };
    // Resigning lets a standby coordinator take over without waiting for the lease to expire.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, althing.close()).await;
    served.map_err(|error| Failure::new(Kind::Other, "the HTTP server failed").cause(error))?;
    Ok(Outcome::Done)
}

/// Accepting a transaction needs the right to its keys, and not only an engine that responds.
fn probes(monitor: &'static Monitor, coordinator: Coordinator) -> axum::Router {
    const READY_TIMEOUT: Duration = Duration::from_secs(5);
    althing_monitor::routes(move |is_liveness| {
        let coordinator = coordinator.clone();
        async move {
            let mut vitals = monitor.vitals();
            if !is_liveness {
                let read = tokio::time::timeout(READY_TIMEOUT, coordinator.status("readyz")).await;
                let fault = "the engine is unavailable: the transactions cannot be read";
                let unreadable = (!matches!(read, Ok(Ok(_)))).then(|| fault.to_owned());
                vitals.obstacle = unreadable.or(vitals.obstacle);
            }
            vitals
        }
    })
}
