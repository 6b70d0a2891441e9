//! `althing queue run`: runs a command for each message.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::future::pending;
use std::io::ErrorKind::{ArgumentListTooLong, InvalidInput};
use std::num::NonZero;
use std::time::Duration;

use althing::queue::{Consumer, Delivery, Feature, GroupName, Policy};
use althing::{ErrorKind, Queue};
use clap::Args;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::Instrument as _;

use super::policy::{PolicyArguments, describe};
use super::receive::next;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::with_logging;
use crate::metrics_server::MetricsArguments;
use crate::outcome::Outcome;
use crate::output::{Format, note, warn};
use crate::runner::{Capture, Runner};
use crate::signals::{Signals, exit_code};
use crate::{duration, reason};

/// The exit code by which a handler rejects a message: `EX_DATAERR` of `sysexits.h`.
const REJECT_CODE: i32 = 65;

/// Arguments of `althing queue run`.
#[derive(Args, Debug)]
#[command(after_help = "\
The command gets the body on standard input, and ALTHING_QUEUE, ALTHING_MESSAGE_ID,
ALTHING_MESSAGE_KEY, ALTHING_HEADERS (JSON), ALTHING_ATTEMPT and ALTHING_TOKEN in its environment.
Exit code 0 completes the message, 65 makes it dead, and any other retries it. A failed attempt is
logged, and its processes are killed. So is a command whose lease is lost.

The first Ctrl-C waits for running commands, and the second gives them back. A command that fails
after the first costs no attempt. What `althing queue policy` has stored replaces these options.

Examples:
  althing queue run mail --time-limit 2m -- ./handler
  althing queue run urgent mail reports --slots 8 --attempts 10 -- ./handler")]
pub(crate) struct RunArguments {
    /// Names of the queues; a later one is served while the earlier ones have no ready message
    #[arg(value_name = "QUEUE", required = true, value_delimiter = ',')]
    queues: Vec<String>,
    /// Consumer group; every group gets every message
    #[arg(long, default_value = GroupName::DEFAULT)]
    group: String,
    /// How long the messages stay held after a crash of this process
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse)]
    lease: Duration,
    #[command(flatten)]
    policy: PolicyArguments,
    /// Commands that run at the same time
    #[arg(long, value_name = "COUNT", default_value = "1")]
    slots: NonZero<usize>,
    /// After a signal, wait this long for running commands; then end them and give their messages
    /// back [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    grace: Option<Duration>,
    /// How long the ID of a done message drops duplicates
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration::parse)]
    retention: Duration,
    /// Longest interval at which an idle consumer asks the engine [default: 2s on PostgreSQL, Redis
    /// and etcd, 100ms elsewhere]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    poll: Option<Duration>,
    /// Exit after this time without a message
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    #[command(flatten)]
    metrics: MetricsArguments,
    /// Command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: &RunArguments,
) -> Result<Outcome, Failure> {
    with_logging("warn", None, consume(global, arguments)).await
}

async fn consume(global: &GlobalArguments, arguments: &RunArguments) -> Result<Outcome, Failure> {
    let (mut names, own) = (BTreeSet::new(), arguments.policy.over(Policy::default())?);
    for name in &arguments.queues {
        if !names.insert(GroupName::new(name, &arguments.group)?) {
            return Err(Failure::usage(format!("the queue `{name}` is named twice")));
        }
    }
    arguments.metrics.start().await?;
    let (althing, mut consumers) = (global.connect().await?, Vec::new());
    for name in &arguments.queues {
        let queue = althing.queue(name).group(&arguments.group);
        tell_about(&queue, name, own, global.format()).await?;
        consumers.push(start(&queue, own, arguments).await?);
    }
    let consumer = consumers.into_iter().reduce(Consumer::then).expect("a queue is required");
    let outcome = run_handlers(&consumer, arguments, global.format()).await;
    consumer.close().await;
    outcome
}

/// Says why the consumer may not do what its options suggest.
async fn tell_about(queue: &Queue, name: &str, own: Policy, format: Format) -> Result<(), Failure> {
    if !queue.guarantees().await?.supports(Feature::Control) {
        return Ok(());
    }
    match queue.control().await {
        Ok(control) => {
            if control.is_paused {
                note(format, &format!("`{name}` is paused; `althing queue resume` ends that"));
            }
            if control.policy.or(own) != own.or(control.policy) {
                let stored = describe(control.policy);
                note(format, &format!("the policy of `{name}` replaces the options: {stored}"));
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            note(format, &format!("{}; creating it", error.message()));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn start(queue: &Queue, own: Policy, arguments: &RunArguments) -> Result<Consumer, Failure> {
    let builder = queue.consumer().lease(arguments.lease).retention(arguments.retention);
    let builder = builder.policy(own).isolate(arguments.slots.get() > 1);
    Ok(arguments.poll.into_iter().fold(builder, |it, poll| it.poll(poll)).start().await?)
}

async fn run_handlers(
    consumer: &Consumer,
    arguments: &RunArguments,
    format: Format,
) -> Result<Outcome, Failure> {
    let (mut signals, runner) = (Signals::listen()?, Runner::new()?.kill_leftovers());
    // When the running commands must end.
    let (deadline, must_end) = watch::channel(None);
    let (mut running, mut stopped) = (FuturesUnordered::new(), None);
    while stopped.is_none() || !running.is_empty() {
        let has_room = stopped.is_none() && running.len() < arguments.slots.get();
        let wait = arguments.wait.filter(|_| running.is_empty());
        tokio::select! {
            // No message starts after a signal.
            biased;
            signal = signals.received() => {
                if stopped.replace(signal).is_some() {
                    break;
                }
                let end = arguments.grace.and_then(|it| Instant::now().checked_add(it));
                deadline.send_replace(end);
                if !running.is_empty() {
                    note(format, "waiting for the running commands; interrupt again to kill them");
                }
            }
            Some(handled) = running.next() => handled?,
            delivery = next(consumer, wait), if has_room => match delivery? {
                Some(delivery) => {
                    running.push(handle(&runner, &arguments.command, delivery, must_end.clone()));
                }
                None => return Ok(Outcome::Done),
            },
        }
    }
    Ok(stopped.map_or(Outcome::Done, |signal| Outcome::Exit(exit_code(signal))))
}

async fn handle(
    runner: &Runner,
    words: &[OsString],
    mut delivery: Delivery,
    mut must_end: watch::Receiver<Option<Instant>>,
) -> Result<(), Failure> {
    // The command gets time to clean up after the limit, and must keep its message meanwhile.
    let limit = delivery.time_limit();
    delivery.set_time_limit(None);
    delivery.release_on_drop();
    let mut is_overdue = false;
    let end = async {
        let grace = async {
            match must_end.wait_for(Option::is_some).await.ok().and_then(|it| *it) {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        is_overdue = tokio::select! {
            () = sleep(limit.unwrap_or(Duration::MAX)) => true,
            () = grace => false,
        };
    };
    let mut command = command_for(words, &delivery);
    let captures = [Capture::Inherit, Capture::TailAndEcho(reason::TAIL_BYTES)];
    let running = runner.run(&mut command, delivery.body(), captures, end);
    let finished = tokio::select! {
        finished = running.instrument(delivery.span()) => Some(finished),
        () = delivery.lost() => None,
    };
    let Some(finished) = finished else {
        // The engine has usually taken the message already.
        let _ = delivery.give_up().await;
        return Ok(());
    };
    let id = delivery.message().id.clone().unwrap_or_default();
    let settled = match finished {
        Ok(finished) => {
            let reason = || reason::describe(&finished, limit);
            match finished.status {
                _ if is_overdue => delivery.retry(reason()),
                _ if finished.was_terminated => delivery.release(),
                status if status.success() => delivery.done(),
                status if status.code() == Some(REJECT_CODE) => delivery.reject(reason()),
                status if runner.is_part_of_stop(status).await => delivery.release(),
                _ => delivery.retry(reason()),
            }
        }
        // Other clients of a broker can send what would stop every consumer in turn.
        Err(error) if matches!(error.kind(), ArgumentListTooLong | InvalidInput) => delivery
            .reject(format!("its ID, key or headers do not fit in the environment: {error}")),
        Err(error) => {
            let message = format!("cannot run `{}`", words[0].display());
            return Err(Failure::new(Kind::Other, message).cause(error));
        }
    };
    if let Err(error) = settled.await {
        warn(&format!("the outcome of the message `{id}` may not be stored: {}", error.message()));
    }
    Ok(())
}

fn command_for(words: &[OsString], delivery: &Delivery) -> Command {
    let (message, mut command) = (delivery.message(), Command::new(&words[0]));
    command.args(&words[1..]).envs([
        ("ALTHING_QUEUE", delivery.source().queue().to_owned()),
        ("ALTHING_MESSAGE_ID", message.id.clone().unwrap_or_default()),
        ("ALTHING_MESSAGE_KEY", message.key.clone().unwrap_or_default()),
        ("ALTHING_HEADERS", json!(message.headers).to_string()),
        ("ALTHING_ATTEMPT", delivery.attempt().to_string()),
        ("ALTHING_TOKEN", delivery.token().to_string()),
    ]);
    command.envs(message.headers.get("traceparent").map(|value| ("TRACEPARENT", value)));
    command
}
