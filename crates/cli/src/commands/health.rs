//! `althing server health`: checks whether each endpoint can serve requests.

use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{AlarmRequest, AlarmType, RangeRequest};
use althing_spawn::JoinSetExt as _;
use clap::Args;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::{Address, Client, Effect, fetch_status, kv_stub};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{self, Format, print, print_json, tab_separated_row};

/// Arguments of `althing server health`.
#[derive(Args, Debug)]
#[command(after_help = "\
Sends each endpoint a linearizable read, which needs a leader with a quorum, and checks for alarms.
If authentication is enabled, checking alarms requires a user. Exits with 0 if all endpoints are
healthy, 5 if all are unreachable, and 1 otherwise.

Examples:
  althing server health
  althing server health --endpoints 10.0.0.1:2379,10.0.0.2:2379 -o json")]
pub(crate) struct HealthArguments {}

/// Checks all endpoints concurrently and prints the results.
pub(crate) async fn run(global: &GlobalArguments, _: HealthArguments) -> Result<Outcome, Failure> {
    let client = global.client()?;
    let mut checks = JoinSet::new();
    for (position, endpoint) in client.endpoints().iter().enumerate() {
        let client = client.for_endpoint(endpoint.clone());
        let endpoint = endpoint.clone();
        checks.spawn_boxed(
            async move { (position, EndpointHealth::measure(&client, endpoint).await) },
        );
    }
    let mut results = checks.join_all().await;
    results.sort_by_key(|(position, _)| *position);
    let all: Vec<EndpointHealth> = results.into_iter().map(|(_, health)| health).collect();
    show(&all, global.format())?;
    require_all_healthy(&all).map(|()| Outcome::Done)
}

/// The result of checking one endpoint.
struct EndpointHealth {
    endpoint: Address,
    took: Duration,
    /// For a healthy endpoint, a note on any check that was skipped, or an empty string.
    outcome: Result<&'static str, Failure>,
}

impl EndpointHealth {
    async fn measure(client: &Client, endpoint: Address) -> Self {
        let start = Instant::now();
        let outcome = Self::check(client).await;
        Self { endpoint, took: start.elapsed(), outcome }
    }

    async fn check(client: &Client) -> Result<&'static str, Failure> {
        let any = RangeRequest { key: b"health".to_vec().into(), ..RangeRequest::default() };
        let read = async |channel| kv_stub(channel).range(any.clone()).await;
        ignore_denial(client.call(Effect::Read, read).await)?;
        let list =
            async |channel| MaintenanceClient::new(channel).alarm(AlarmRequest::default()).await;
        let names: Vec<String> = match ignore_denial(client.call(Effect::Read, list).await)? {
            Some(response) => {
                let alarms = response.alarms.iter();
                let alarms = alarms.filter_map(|alarm| AlarmType::try_from(alarm.alarm).ok());
                alarms.map(|alarm| alarm.as_str_name().to_owned()).collect()
            }
            // etcd 3.5 can list alarms for root only, but shows them in every user's status.
            None => match ignore_denial(client.call(Effect::Read, fetch_status).await)? {
                Some(status) => status.errors.iter().filter_map(|it| parse_alarm(it)).collect(),
                None => return Ok("alarms not checked: authentication required"),
            },
        };
        if names.is_empty() {
            return Ok("");
        }
        Err(Failure::new(Kind::Other, format!("alarm: {}", names.join(", "))))
    }

    fn detail(&self) -> String {
        match &self.outcome {
            Ok(note) => (*note).to_owned(),
            Err(failure) => match &failure.cause {
                Some(cause) => format!("{}: {cause}", failure.message),
                None => failure.message.clone(),
            },
        }
    }

    fn as_json(&self) -> Value {
        json!({
            "endpoint": self.endpoint.to_string(),
            "healthy": self.outcome.is_ok(),
            "took_milliseconds": self.took.as_millis(),
            "reason": Some(self.detail()).filter(|detail| !detail.is_empty()),
            "why": Some(self.detail()).filter(|detail| !detail.is_empty()),
        })
    }

    fn row(&self) -> [String; 4] {
        let word = if self.outcome.is_ok() { "healthy" } else { "unhealthy" };
        let took = format!("{} ms", self.took.as_millis());
        [self.endpoint.to_string(), word.to_owned(), took, self.detail()]
    }
}

/// Extracts the alarm type from an entry of etcd's `StatusResponse::errors`.
fn parse_alarm(error: &str) -> Option<String> {
    let (_, kind) = error.split_once("alarm:")?;
    Some(kind.trim().to_owned())
}

/// Maps a denied request to `None`. A denial still shows that the endpoint is healthy, because the
/// server contacts a quorum before it checks permissions.
fn ignore_denial<T>(response: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(failure) if failure.kind == Kind::Denied => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn show(all: &[EndpointHealth], format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(
            json!({ "endpoints": all.iter().map(EndpointHealth::as_json).collect::<Vec<_>>() }),
        ),
        Format::Raw => {
            let lines = all.iter().map(|health| tab_separated_row(&health.row()));
            print(lines.collect::<String>().as_bytes())
        }
        Format::Table => {
            let mut table = output::table(&["endpoint", "health", "took", "detail"]);
            table.add_rows(all.iter().map(EndpointHealth::row));
            print(output::table_text(&table).as_bytes())
        }
    }
}

fn require_all_healthy(all: &[EndpointHealth]) -> Result<(), Failure> {
    let healthy = all.iter().filter(|health| health.outcome.is_ok()).count();
    if healthy == all.len() {
        return Ok(());
    }
    let is_unreachable = |failure: &Failure| failure.kind == Kind::Unreachable;
    let all_unreachable =
        all.iter().all(|health| health.outcome.as_ref().is_err_and(is_unreachable));
    let kind = if all_unreachable { Kind::Unreachable } else { Kind::Other };
    let failure = Failure::new(kind, format!("{healthy} of {} endpoints are healthy", all.len()));
    Err(failure.hint("`althing server status` shows every node of the cluster"))
}
