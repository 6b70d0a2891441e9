//! `althing queue`: sends, receives and inspects messages.

mod consume;
mod inspect;
mod send;

use althing::Queue;
use althing::queue::GroupName;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::engine::EngineArguments;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Format, print_json, print_line};

/// Subcommands of `althing queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// Send a message, or one for each line of standard input
    Send(send::SendArguments),
    /// Print messages and complete them
    Receive(consume::ReceiveArguments),
    /// Run a command for each message
    Run(consume::RunArguments),
    /// Count the messages of each queue and group
    List(inspect::ListArguments),
    /// List the dead messages with their reasons
    #[command(after_help = "Example:\n  althing queue dead mail -o json | jq .reason")]
    Dead(Target),
    /// Make dead messages ready again
    #[command(after_help = "Example:\n  althing queue replay mail --id order-7")]
    Replay {
        #[command(flatten)]
        target: Target,
        /// Replay only the message with this ID
        #[arg(long)]
        id: Option<String>,
    },
    /// Delete the ready, delayed and leased messages
    #[command(after_help = "Example:\n  althing queue purge mail --dead")]
    Purge {
        #[command(flatten)]
        target: Target,
        /// Delete the dead messages instead
        #[arg(long)]
        dead: bool,
    },
    /// Create a group, so that it collects messages from now on
    #[command(after_help = "Example:\n  althing queue create mail --group audit")]
    Create(Target),
    /// Delete a group with its messages
    #[command(after_help = "Example:\n  althing queue delete mail --group audit")]
    Delete(Target),
}

/// One group of one queue.
#[derive(Args, Debug)]
pub(crate) struct Target {
    /// Name of the queue
    queue: String,
    /// Consumer group; every group gets every message
    #[arg(long, default_value = GroupName::DEFAULT)]
    group: String,
    #[command(flatten)]
    engine: EngineArguments,
}

impl Target {
    async fn open(&self, global: &GlobalArguments) -> Result<Queue, Failure> {
        GroupName::new(&self.queue, &self.group)?;
        Ok(self.engine.connect(global).await?.queue(&self.queue).group(&self.group))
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
        QueueCommand::Receive(arguments) => return consume::receive(global, &arguments).await,
        QueueCommand::Run(arguments) => return consume::run(global, &arguments).await,
        QueueCommand::List(arguments) => inspect::list(global, &arguments).await?,
        QueueCommand::Dead(target) => inspect::dead(&target.open(global).await?, format).await?,
        QueueCommand::Replay { target, id: None } => {
            report("replayed", target.open(global).await?.replay().await?, format)?;
        }
        QueueCommand::Replay { target, id: Some(id) } => {
            if !target.open(global).await?.replay_one(&id).await? {
                return Err(Failure::new(
                    Kind::NotFound,
                    format!("no dead message has the ID `{id}`"),
                )
                .hint(format!("`althing queue dead {}` lists them", target.queue)));
            }
            report("replayed", 1, format)?;
        }
        QueueCommand::Purge { target, dead } => {
            let queue = target.open(global).await?;
            let count = if dead { queue.purge_dead().await? } else { queue.purge().await? };
            report("purged", count, format)?;
        }
        QueueCommand::Create(target) => target.open(global).await?.create().await?,
        QueueCommand::Delete(target) => target.open(global).await?.delete().await?,
    }
    Ok(Outcome::Done)
}

fn report(what: &str, count: u64, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(json!({ what: count })),
        Format::Table => print_line(format!("{count} {what}")),
        Format::Raw => print_line(count),
    }
}
