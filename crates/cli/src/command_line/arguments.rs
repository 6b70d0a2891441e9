//! The clap definition of the top-level commands.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

use super::ServerCommand;
use crate::commands::console::ConsoleArguments;
use crate::commands::cron::{CronArguments, CronVerb};
use crate::commands::doctor::DoctorArguments;
use crate::commands::elect::ElectArguments;
use crate::commands::engines::EngineCommand;
use crate::commands::etcd::EtcdArguments;
use crate::commands::gossip::GossipCommand;
use crate::commands::jobs::{JobsArguments, RunArguments, WorkArguments};
use crate::commands::kv::KvCommand;
use crate::commands::lab::LabArguments;
use crate::commands::lock::LockArguments;
use crate::commands::locks::LockVerb;
use crate::commands::outbox::OutboxCommand;
use crate::commands::queue::QueueCommand;
use crate::commands::ring::RingCommand;
use crate::commands::schema::SchemaArguments;
use crate::commands::share::{FetchArguments, ShareArguments, ShareVerb};
use crate::commands::tasks::TaskCommand;
use crate::commands::txn::TxnCommand;
use crate::commands::workers::WorkersArguments;
use crate::global::GlobalArguments;
use crate::input;
use crate::settings::ServeArguments;

/// Distributed locks, elections, transactions, queues and jobs, and an etcd-compatible server
#[derive(Debug, Parser)]
#[command(name = "althing", version, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: GlobalArguments,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level commands. `help.rs` sets their place in the help.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show which engine commands use, and give engines names
    #[command(subcommand)]
    Engine(EngineCommand),
    /// Read, write and watch keys
    #[command(subcommand)]
    Kv(KvCommand),
    /// Run a command while holding a lock or a semaphore
    Lock(LockArguments),
    #[command(skip)]
    LockVerb(LockVerb),
    /// Run a command as the elected leader, or show the leader
    Elect(ElectArguments),
    /// Send, receive and inspect messages
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Run a command on a schedule, once among several machines
    Cron(CronArguments),
    #[command(skip)]
    CronVerb(CronVerb),
    /// Relay messages that a database transaction has written
    #[command(subcommand)]
    Outbox(OutboxCommand),
    /// Print the script that creates or upgrades the tables on PostgreSQL or MySQL
    Schema(SchemaArguments),
    /// Run a command for each input, on every machine that works along
    Run(Box<RunArguments>),
    /// Run the tasks of all open jobs
    Work(WorkArguments),
    /// List, retry and cancel jobs, and print their results
    Job(JobsArguments),
    /// Show or cancel a task or a flow by its ID
    #[command(subcommand)]
    Task(TaskCommand),
    /// List and drain the workers of queues, tasks, jobs and schedules
    Worker(WorkersArguments),
    /// Offer a file or folder to other machines, which pass it on among themselves
    Share(ShareArguments),
    #[command(skip)]
    ShareVerb(ShareVerb),
    /// Get a shared file or folder, and serve it to the other receivers meanwhile
    Fetch(FetchArguments),
    /// Know who is alive and which tags they have, without a server
    #[command(subcommand)]
    Gossip(GossipCommand),
    /// Run sagas, and recover transactions across databases
    #[command(subcommand)]
    Txn(TxnCommand),
    /// Look up keys and plan changes on a consistent-hash ring
    #[command(subcommand)]
    Ring(RingCommand),
    /// Report what needs attention, and why
    Doctor(DoctorArguments),
    /// Show in a browser what is stuck, since when and why
    Console(ConsoleArguments),
    /// Run and break Raft, Paxos and 2PC in a browser
    Lab(LabArguments),
    /// Run and operate the etcd-compatible server
    #[command(subcommand)]
    Server(ServerCommand),
    /// Run one node of a cluster, as `althing server serve` does
    #[command(hide = true)]
    Serve(Box<ServeArguments>),
    /// Run one node with etcd's flags, as `althing server etcd` does
    #[command(hide = true)]
    Etcd(EtcdArguments),
    /// Print the version
    #[command(hide = true)]
    Version,
    /// Print a shell completion script
    #[command(after_help = "Example:\n  althing completions bash > \
        ~/.local/share/bash-completion/completions/althing")]
    Completions {
        /// Target shell
        #[arg(value_parser = input::enum_parser::<Shell>())]
        shell: Shell,
    },
    /// Write a man page for each command
    #[command(after_help = "Example:\n  althing manual ~/.local/share/man/man1")]
    Manual {
        /// Output folder
        folder: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::root_command;

    #[test]
    fn the_command_line_is_consistent() {
        root_command().debug_assert();
    }

    #[test]
    fn every_command_teaches_with_an_example() {
        fn visit(command: &clap::Command) {
            let is_leaf = command.get_subcommands().next().is_none();
            let has_arguments = command.get_arguments().any(|argument| !argument.is_global_set());
            if is_leaf && has_arguments {
                let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains("Example"), "{} has no example", command.get_name());
            }
            command.get_subcommands().for_each(visit);
        }
        visit(&root_command());
    }

    fn parse(line: &str) -> Result<String, clap::Error> {
        let arguments = Arguments::try_parse_from(format!("althing {line}").split(' '))?;
        Ok(format!("{:?}", arguments.command))
    }

    #[test]
    fn lock_and_elect_take_the_same_options() {
        for command in ["lock a", "elect a b"] {
            let parse = |options| parse(&format!("{command} {options}"));
            let parsed = parse("--wait 3s").expect(command);
            assert!(parsed.contains("lease: 10s") && parsed.contains("wait: Some(3s)"), "{parsed}");
            assert!(parse("--no-wait").expect(command).contains("no_wait: true"));
            assert!(parse("--wait 3s --no-wait").is_err());
            assert!(parse("--lease 3s --ttl 4s").is_err());
        }
    }
}
