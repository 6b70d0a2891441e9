//! `althing health`: checks whether each endpoint can serve requests.

use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{AlarmRequest, AlarmType, RangeRequest};
use clap::Args;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::client::{Address, Client, Effect};
use crate::failure::{Failure, Kind};
use crate::kv;
use crate::output::{self, Format, print, print_json, raw_row};
use crate::status::ask_status;

/// Arguments of `althing health`.
#[derive(Args, Debug)]
#[command(after_help = "\
Sends each endpoint a linearizable read, which needs a leader with a quorum, and checks for alarms.
If authentication is enabled, checking alarms requires a user. Exits with 0 if all endpoints are
healthy, 5 if all are unreachable, and 1 otherwise.

Examples:
  althing health
  althing health --endpoints 10.0.0.1:2379,10.0.0.2:2379 -o json")]
pub(crate) struct HealthArguments {}

/// Checks all endpoints concurrently and prints the results.
pub(crate) async fn run(global: &GlobalArguments, _: HealthArguments) -> Result<Outcome, Failure> {
    let client = global.client()?;
    let mut questions = JoinSet::new();
    for (position, endpoint) in client.endpoints().iter().enumerate() {
        let (client, endpoint) = (client.only(endpoint.clone()), endpoint.clone());
        questions.spawn(async move { (position, Health::ask(&client, endpoint).await) });
    }
    let mut answers = questions.join_all().await;
    answers.sort_by_key(|(position, _)| *position);
    let all: Vec<Health> = answers.into_iter().map(|(_, health)| health).collect();
    show(&all, global.format())?;
    verdict(&all).map(|()| Outcome::Done)
}

/// The result of checking one endpoint.
struct Health {
    endpoint: Address,
    took: Duration,
    /// For a healthy endpoint, a note on any check that was skipped, or an empty string.
    outcome: Result<&'static str, Failure>,
}

impl Health {
    async fn ask(client: &Client, endpoint: Address) -> Self {
        let start = Instant::now();
        let outcome = Self::examine(client).await;
        Self { endpoint, took: start.elapsed(), outcome }
    }

    async fn examine(client: &Client) -> Result<&'static str, Failure> {
        let any = RangeRequest { key: b"health".to_vec().into(), ..RangeRequest::default() };
        let read = |channel| {
            let any = any.clone();
            async move { kv::stub(channel).range(any).await }
        };
        answered(client.call(Effect::Read, read).await)?;
        let list = |channel| async move {
            MaintenanceClient::new(channel).alarm(AlarmRequest::default()).await
        };
        let names: Vec<String> = match answered(client.call(Effect::Read, list).await)? {
            Some(answer) => {
                let alarms = answer.alarms.iter();
                let alarms = alarms.filter_map(|alarm| AlarmType::try_from(alarm.alarm).ok());
                alarms.map(|alarm| alarm.as_str_name().to_owned()).collect()
            }
            // Older servers list alarms for root only, but show them in every user's status.
            None => match answered(client.call(Effect::Read, ask_status).await)? {
                Some(status) => status.errors.iter().filter_map(|it| alarm_in(it)).collect(),
                None => return Ok("alarms not checked: authentication required"),
            },
        };
        if names.is_empty() {
            return Ok("");
        }
        Err(Failure::new(Kind::Other, format!("alarm: {}", names.join(", "))))
    }

    fn why(&self) -> String {
        match &self.outcome {
            Ok(unseen) => (*unseen).to_owned(),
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
            "why": Some(self.why()).filter(|why| !why.is_empty()),
        })
    }

    fn row(&self) -> [String; 4] {
        let word = if self.outcome.is_ok() { "healthy" } else { "unhealthy" };
        let took = format!("{} ms", self.took.as_millis());
        [self.endpoint.to_string(), word.to_owned(), took, self.why()]
    }
}

/// Extracts the alarm type from an entry of etcd's `StatusResponse::errors`.
fn alarm_in(error: &str) -> Option<String> {
    let (_, kind) = error.split_once("alarm:")?;
    Some(kind.trim().to_owned())
}

/// Maps a denied request to `None`. A denial still shows that the endpoint is healthy, because the
/// server contacts a quorum before it checks permissions.
fn answered<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(failure) if failure.kind == Kind::Denied => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn show(all: &[Health], format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => {
            print_json(json!({ "endpoints": all.iter().map(Health::as_json).collect::<Vec<_>>() }))
        }
        Format::Raw => {
            let lines = all.iter().map(|health| raw_row(&health.row()));
            print(lines.collect::<String>().as_bytes())
        }
        Format::Table => {
            let mut table = output::table(&["endpoint", "health", "took", "detail"]);
            table.add_rows(all.iter().map(Health::row));
            print(output::table_text(&table).as_bytes())
        }
    }
}

fn verdict(all: &[Health]) -> Result<(), Failure> {
    let well = all.iter().filter(|health| health.outcome.is_ok()).count();
    if well == all.len() {
        return Ok(());
    }
    let is_gone = |failure: &Failure| failure.kind == Kind::Unreachable;
    let all_gone = all.iter().all(|health| health.outcome.as_ref().is_err_and(is_gone));
    let kind = if all_gone { Kind::Unreachable } else { Kind::Other };
    let failure = Failure::new(kind, format!("{well} of {} endpoints are healthy", all.len()));
    Err(failure.hint("`althing status` shows every node of the cluster"))
}
