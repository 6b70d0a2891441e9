//! Refuses a stream whose limits drop messages.
//!
//! Althing creates its streams without limits, and an operator can add some. With most kinds of
//! limit, the server acknowledges a new message and deletes the oldest, finished or not.

use std::collections::HashMap;
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind, clock};
use serde_json::Value;
use tokio::sync::Mutex;

use super::link::Link;
use super::response::number;

/// How long a connection relies on the settings that it has read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The streams that have recently passed on one connection, each with the time of its check.
#[derive(Default)]
pub(super) struct Checked(Mutex<HashMap<String, Duration>>);

/// Fails if `stream` would delete unfinished messages, or has fewer than these `replicas`. Returns
/// `true`, at most once in each interval, if the stream has a limit at which it rejects new
/// messages.
pub(super) async fn check(
    link: &Link,
    stream: String,
    replicas: Option<u8>,
) -> Result<bool, Error> {
    let is_recent = |time: &Duration| clock::since(*time) < CHECK_INTERVAL;
    if link.checked.0.lock().await.get(&stream).is_some_and(is_recent) {
        return Ok(false);
    }
    let start = clock::now();
    let info = link.api(format!("STREAM.INFO.{stream}"), Value::Null).await?.unwrap_or_default();
    if let Some((limit, remedy)) = dropping_limit(&info["config"]) {
        let message = format!("NATS would drop messages at the `{limit}` of the stream {stream}");
        let hint = format!("remove that limit, or run `nats stream edit {stream} {remedy}`");
        return Err(Error::new(ErrorKind::Server, message).with_hint(hint));
    }
    require_lasting_consumers(&stream, &info["config"])?;
    require_replicas(&stream, &info["config"], replicas)?;
    let mut checked = link.checked.0.lock().await;
    checked.retain(|_, time| is_recent(time));
    checked.insert(stream, start);
    Ok(["max_msgs", "max_bytes", "max_msgs_per_subject"]
        .iter()
        .any(|it| number(&info["config"][it]) > 0))
}

/// Fails if a consumer of `stream` that is created or changed now would end when it is idle.
pub(super) async fn check_consumers(link: &Link, stream: &str) -> Result<(), Error> {
    let info = link.api(format!("STREAM.INFO.{stream}"), Value::Null).await?.unwrap_or_default();
    require_lasting_consumers(stream, &info["config"])
}

/// Fails if `stream` exists with fewer than these `replicas`.
pub(super) async fn check_replicas(link: &Link, stream: &str, replicas: u8) -> Result<(), Error> {
    let info = link.api(format!("STREAM.INFO.{stream}"), Value::Null).await?.unwrap_or_default();
    require_replicas(stream, &info["config"], Some(replicas))
}

fn require_replicas(stream: &str, config: &Value, replicas: Option<u8>) -> Result<(), Error> {
    match (config["num_replicas"].as_u64(), replicas) {
        (Some(found), Some(wanted)) if found < wanted.into() => {
            let message = format!("the stream {stream} has {found} of the URL's {wanted} replicas");
            let hint = format!(
                "run `nats stream edit {stream} --replicas {wanted}`, and the same for the other \
                 `althing-*` streams"
            );
            Err(Error::new(ErrorKind::Unsafe, message).with_hint(hint))
        }
        _ => Ok(()),
    }
}

/// Rejects a stream with an `inactive_threshold`. Its consumers inherit the threshold, and deleting
/// an idle consumer loses the group's backlog.
fn require_lasting_consumers(stream: &str, config: &Value) -> Result<(), Error> {
    if number(&config["consumer_limits"]["inactive_threshold"]) == 0 {
        return Ok(());
    }
    let message = format!("NATS would delete the idle groups of the stream {stream}");
    let hint = format!(
        "remove `inactive_threshold` from the `consumer_limits` of {stream}; if NATS refuses, \
         first delete the consumers that it names"
    );
    Err(Error::new(ErrorKind::Server, message).with_hint(hint))
}

/// Returns a limit that drops messages, and the options of `nats` that make it reject them.
fn dropping_limit(config: &Value) -> Option<(&'static str, &'static str)> {
    let drops_oldest = config["discard"] != "new";
    let drops_oldest_of_subject = config["discard_new_per_subject"] != true;
    let limits = [
        ("max_msgs_per_subject", drops_oldest_of_subject, "--discard new --discard-per-subject"),
        ("max_msgs", drops_oldest, "--discard new"),
        ("max_bytes", drops_oldest, "--discard new"),
    ];
    let found = limits.into_iter().find(|(limit, drops, _)| *drops && number(&config[limit]) > 0);
    found.map(|(limit, _, remedy)| (limit, remedy))
}
