//! `althing queue`: sends, receives and inspects messages.

mod delete;
mod list;
mod peek;
mod policy;
mod receive;
mod run;
mod send;

use std::time::Duration;

use althing::Queue;
use althing::queue::{GroupName, Message, check_not_own};
use althing::tasks::binding::cancel_message;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Format, confirm, json_bytes, note, print_json, print_tally};

/// Subcommands of `althing queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// Send a message, or one for each line of standard input
    Send(send::SendArguments),
    /// Print messages and complete them
    Receive(receive::ReceiveArguments),
    /// Run a command for each message
    Run(run::RunArguments),
    /// Count the messages of each queue and group
    List(list::ListArguments),
    /// Show the counts, the pause and the policy of one group
    #[command(after_help = "Example:\n  althing queue show mail")]
    Show(Target),
    /// List the leased, ready and delayed messages without taking them
    Peek(peek::PeekArguments),
    /// List the dead messages (the dead-letter queue) with their reasons
    Failed(peek::DeadArguments),
    /// Delete single messages, also running and dead ones
    #[command(after_help = "\
A running command is killed at the next renewal of its lease. Exits with 3 if an ID is not found.

Example:
  althing queue cancel mail order-7")]
    Cancel {
        #[command(flatten)]
        target: Target,
        /// IDs of the messages
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        #[command(flatten)]
        force: Force,
    },
    /// Keep the consumers of a group from taking messages
    #[command(after_help = "\
Running messages finish, and sending goes on.

Examples:
  althing queue pause mail
  althing queue pause mail --for 30s")]
    Pause {
        #[command(flatten)]
        target: Target,
        /// End the pause after this time, as a handler needs it after HTTP 429
        #[arg(long = "for", value_name = "TIME", value_parser = crate::duration::parse)]
        time: Option<Duration>,
    },
    /// End a pause
    #[command(after_help = "Example:\n  althing queue resume mail")]
    Resume(Target),
    /// Show or store the retries and limits that all consumers of a group apply
    Policy(policy::StoreArguments),
    /// Make dead messages ready again
    #[command(after_help = "Example:\n  althing queue retry mail --id order-7")]
    Retry {
        #[command(flatten)]
        target: Target,
        /// Retry only the message with this ID
        #[arg(long)]
        id: Option<String>,
        /// End the back-off of the retrying messages instead; with --id, any delay
        #[arg(long)]
        delayed: bool,
    },
    /// Delete the ready, delayed and leased messages
    #[command(after_help = "Example:\n  althing queue purge mail --dead")]
    Purge {
        #[command(flatten)]
        arguments: delete::DeleteArguments,
        /// Delete the dead messages instead
        #[arg(long)]
        dead: bool,
    },
    /// Create a group, so that it collects messages from now on
    #[command(after_help = "Example:\n  althing queue create mail --group audit")]
    Create(Target),
    /// Delete a group with its messages
    #[command(after_help = "Example:\n  althing queue delete mail --group audit")]
    Delete(delete::DeleteArguments),
}

/// One group of one queue.
#[derive(Args, Debug)]
pub(crate) struct Target {
    /// Name of the queue
    queue: String,
    /// Consumer group; every group gets every message
    #[arg(long, default_value = GroupName::DEFAULT)]
    group: String,
}

/// The option of each command that takes or deletes messages.
#[derive(Args, Debug)]
pub(crate) struct Force {
    /// Also on a queue in which sagas or jobs keep their work
    #[arg(long)]
    force: bool,
}

impl Force {
    fn check(&self, queue: &str) -> Result<(), Failure> {
        if self.force { Ok(()) } else { Ok(check_not_own(queue)?) }
    }
}

impl Target {
    async fn open(&self, global: &GlobalArguments) -> Result<Queue, Failure> {
        GroupName::new(&self.queue, &self.group)?;
        Ok(global.connect().await?.queue(&self.queue).group(&self.group))
    }

    fn confirm(&self, verb: &str, format: Format) {
        confirm(format, &format!("{verb} the group `{}` of `{}`", self.group, self.queue));
    }

    /// Like [`Self::open`], but fails if the group does not exist.
    async fn find(&self, global: &GlobalArguments) -> Result<Queue, Failure> {
        let queue = self.open(global).await?;
        Ok(queue.check_exists().await.map(|()| queue)?)
    }
}

/// Runs an `althing queue` subcommand.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: QueueCommand,
) -> Result<Outcome, Failure> {
    let format = global.format();
    match command {
        QueueCommand::Send(arguments) => send::run(global, arguments).await?,
        QueueCommand::Receive(arguments) => return receive::run(global, &arguments).await,
        QueueCommand::Run(arguments) => return run::run(global, &arguments).await,
        QueueCommand::List(arguments) => list::run(global, &arguments).await?,
        QueueCommand::Show(target) => list::show(global, &target).await?,
        QueueCommand::Peek(arguments) => peek::peek(global, &arguments).await?,
        QueueCommand::Failed(arguments) => peek::dead(global, &arguments).await?,
        QueueCommand::Cancel { target, ids, force } => {
            force.check(&target.queue)?;
            global.store.name_at_exit();
            cancel(&target.open(global).await?, &ids, format).await?
        }
        QueueCommand::Pause { target, time } => {
            let queue = target.open(global).await?;
            match time {
                Some(time) => queue.pause_for(time).await?,
                None => queue.pause().await?,
            }
            report_pause(true, format)?;
        }
        QueueCommand::Resume(target) => {
            target.open(global).await?.resume().await?;
            report_pause(false, format)?;
        }
        QueueCommand::Policy(arguments) => policy::run(global, &arguments).await?,
        QueueCommand::Retry { target, id, delayed } => {
            retry(global, &target, id.as_deref(), delayed).await?
        }
        QueueCommand::Purge { arguments, dead } => arguments.purge(global, dead).await?,
        QueueCommand::Create(target) => {
            target.open(global).await?.create().await?;
            target.confirm("created", format);
        }
        QueueCommand::Delete(arguments) => arguments.delete(global).await?,
    }
    Ok(Outcome::Done)
}

async fn retry(
    global: &GlobalArguments,
    target: &Target,
    id: Option<&str>,
    is_delayed: bool,
) -> Result<(), Failure> {
    let queue = target.find(global).await?;
    let count = match (id, is_delayed) {
        (None, false) => queue.replay().await?,
        (None, true) => queue.hasten_retries().await?,
        (Some(id), false) => queue.replay_one(id).await?.into(),
        (Some(id), true) => queue.hasten(id).await?.into(),
    };
    let (state, verb, result) =
        if is_delayed { ("delayed", "peek", "ready") } else { ("dead", "failed", "replayed") };
    if let Some(id) = id.filter(|_| count == 0) {
        return Err(Failure::new(Kind::NotFound, format!("no {state} message has the ID `{id}`"))
            .hint(format!("`althing queue {verb} {}` lists them", target.queue)));
    }
    print_tally(result, count, global.format())
}

async fn cancel(queue: &Queue, ids: &[String], format: Format) -> Result<(), Failure> {
    ids.iter().try_for_each(|id| Message::validate_id(id))?;
    let mut missing = Vec::new();
    for id in ids {
        if !cancel_message(queue, id).await? {
            missing.push(format!("`{id}`"));
        }
    }
    if missing.len() < ids.len() {
        print_tally("cancelled", (ids.len() - missing.len()) as u64, format)?;
    }
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!("no unfinished or dead message has the ID {}", missing.join(" or "));
    Err(Failure::new(Kind::NotFound, message)
        .hint("it may be done; `althing queue peek` lists the others"))
}

fn report_pause(is_paused: bool, format: Format) -> Result<(), Failure> {
    note(format, if is_paused { "paused; running messages finish" } else { "resumed" });
    if format == Format::Json { print_json(json!({ "paused": is_paused })) } else { Ok(()) }
}

/// Returns a message as a JSON object.
fn message_json(message: &Message) -> Value {
    let Message { id, key, headers, body, .. } = message;
    json!({ "id": id, "key": key, "headers": headers, "body": json_bytes(body) })
}
