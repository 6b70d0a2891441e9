//! `althing ring`: key lookup and change planning on a consistent-hash ring.

mod nodes;
mod owner;
mod plan;

use clap::Subcommand;

use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::output::Format;

/// Subcommands of `althing ring`.
#[derive(Debug, Subcommand)]
pub(crate) enum RingCommand {
    /// Print the node that owns each key on standard input
    Owner(owner::OwnerArguments),
    /// Show which keys would move if nodes were added, removed or reweighted
    Plan(plan::PlanArguments),
}

/// Runs an `althing ring` subcommand.
pub(crate) fn run(command: &RingCommand, format: Format) -> Result<Outcome, Failure> {
    match command {
        RingCommand::Owner(arguments) => owner::run(arguments, format),
        RingCommand::Plan(arguments) => plan::run(arguments, format),
    }
}
