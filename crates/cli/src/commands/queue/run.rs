//! `althing queue run`: runs a command for each message.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::ErrorKind::{ArgumentListTooLong, InvalidInput};
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use althing::queue::{Consumer, Feature, GroupName, Policy};
use althing::work::{self, Attempt, Consuming};
use althing::{ErrorKind, Queue};
use clap::Args;
use serde_json::json;
use tokio::process::Command;

use super::policy::{PolicyArguments, describe};
use crate::duration;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::with_logging;
use crate::outcome::Outcome;
use crate::output::{Format, confirm, note};
use crate::worker::{CommandWorker, WorkerArguments};

/// Arguments of `althing queue run`.
#[derive(Args, Debug)]
#[command(after_help = "\
The command gets the body on standard input. Its environment has ALTHING_QUEUE, ALTHING_MESSAGE_ID,
ALTHING_MESSAGE_KEY, ALTHING_HEADERS (JSON), ALTHING_ATTEMPT, ALTHING_TOKEN and, for a message with
a trace, TRACEPARENT.

Exit code 0 completes the message, 65 makes it dead, and any other retries it. A failed attempt is
logged, and its processes are killed. So is a command whose lease is lost.

The first Ctrl-C waits for running commands, and the second gives them back. A command that fails
after the first costs no attempt. What `althing queue policy` has stored replaces these options.

Examples:
  althing queue run mail --time-limit 2m -- ./handler
  althing queue run urgent mail reports --slots 8 --attempts 10 -- ./handler")]
pub(crate) struct RunArguments {
    /// Names of the queues; a later one is served while the earlier ones have nothing to run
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
    #[arg(short = 'j', long, value_name = "COUNT", default_value = "1")]
    slots: NonZero<usize>,
    /// How long the ID of a done message drops duplicates
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration::parse)]
    retention: Duration,
    /// Longest interval at which an idle consumer asks the engine [default: 2s to 16s on PostgreSQL
    /// and Redis, 2s on etcd and Althing, 100ms elsewhere]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    poll: Option<Duration>,
    /// Exit after this time without a message
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    #[command(flatten)]
    worker: WorkerArguments,
    #[command(flatten)]
    force: super::Force,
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
    arguments.worker.metrics.start()?;
    let mut names = BTreeSet::new();
    let own = arguments.policy.over(Policy::default())?;
    for name in &arguments.queues {
        arguments.force.check(name)?;
        if !names.insert(GroupName::new(name, &arguments.group)?) {
            return Err(Failure::usage(format!("the queue `{name}` is named twice")));
        }
    }
    let althing = global.connect_when_free().await?;
    let mut consumers = Vec::new();
    for name in &arguments.queues {
        let queue = althing.queue(name).group(&arguments.group);
        tell_about(&queue, name, own, global.format()).await?;
        consumers.push(start(&queue, own, arguments).await?);
    }
    let consumer = consumers.into_iter().reduce(Consumer::then).expect("a queue is required");
    let commands = arguments.worker.start(arguments.slots.get().try_into().unwrap_or(u32::MAX))?;
    confirm(global.format(), "waiting for messages");
    let consuming = commands.worker.consume(consumer).confirm(true);
    let consuming = arguments.wait.into_iter().fold(consuming, Consuming::until_idle);
    let handler =
        Arc::new(Handler { commands, words: arguments.command.clone(), fault: OnceLock::new() });
    let shared = handler.clone();
    let work = consuming.run(move |attempt| shared.clone().handle(attempt));
    let outcome = handler.commands.until_stopped(global.format(), work).await;
    handler.fault.get().cloned().map_or(outcome, Err)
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

struct Handler {
    commands: CommandWorker,
    words: Vec<OsString>,
    /// Why this machine cannot run the command.
    fault: OnceLock<Failure>,
}

impl Handler {
    async fn handle(self: Arc<Self>, attempt: Attempt) -> Result<(), work::Failure> {
        let command = command_for(&self.words, &attempt);
        let limit = attempt.time_limit();
        match self.commands.attempt(command, attempt.body(), attempt.interrupt(), limit).await {
            Ok(result) => result,
            // Other clients of a broker can send what would stop every consumer in turn.
            Err(error) if matches!(error.kind(), ArgumentListTooLong | InvalidInput) => {
                let reason =
                    format!("its ID, key or headers do not fit in the environment: {error}");
                Err(work::Failure::reject(reason))
            }
            Err(error) => {
                let message = format!("cannot run `{}`", self.words[0].display());
                self.fault.get_or_init(|| Failure::new(Kind::Other, &message).cause(error));
                self.commands.worker.interrupt();
                Err(work::Failure::release(message))
            }
        }
    }
}

fn command_for(words: &[OsString], attempt: &Attempt) -> Command {
    let message = attempt.message();
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).envs([
        ("ALTHING_QUEUE", attempt.source().queue().to_owned()),
        ("ALTHING_MESSAGE_ID", message.id.clone().unwrap_or_default()),
        ("ALTHING_MESSAGE_KEY", message.key.clone().unwrap_or_default()),
        ("ALTHING_HEADERS", json!(message.headers).to_string()),
        ("ALTHING_ATTEMPT", attempt.number().to_string()),
        ("ALTHING_TOKEN", attempt.token().to_string()),
    ]);
    command.envs(message.headers.get("traceparent").map(|value| ("TRACEPARENT", value)));
    command
}
