//! The clap definition of the top-level commands and the global options.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

use crate::alarm::AlarmCommand;
use crate::certificate::CertificateCommand;
use crate::client::{Address, Client};
use crate::compact::CompactArguments;
use crate::credentials::{Credentials, UserArguments};
use crate::dev::DevArguments;
use crate::duration;
use crate::elect::ElectArguments;
use crate::etcd::EtcdArguments;
use crate::failure::Failure;
use crate::health::HealthArguments;
use crate::import::ImportArguments;
use crate::input;
use crate::jobs::{JobsArguments, RunArguments, WorkArguments};
use crate::kv::KvCommand;
use crate::lab::LabArguments;
use crate::lease::LeaseCommand;
use crate::lock::LockArguments;
use crate::locks::LocksArguments;
use crate::member::MemberCommand;
use crate::outbox::OutboxCommand;
use crate::output::Format;
use crate::queue::QueueCommand;
use crate::ring::RingCommand;
use crate::schema::SchemaArguments;
use crate::settings::ServeArguments;
use crate::sim::SimArguments;
use crate::snapshot::SnapshotCommand;
use crate::status::StatusArguments;
use crate::transport::{TlsArguments, Transport};
use crate::txn::TxnCommand;
use crate::users::auth::AuthCommand;
use crate::users::role::RoleCommand;
use crate::users::user::UserCommand;
use crate::watch::WatchArguments;

/// Distributed locks, elections and transactions, and an etcd-compatible server
#[derive(Debug, Parser)]
#[command(name = "althing", version, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: GlobalArguments,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level commands. `help::GROUPS` sets their order in the help.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster for development
    Dev(DevArguments),
    /// Run one node of a cluster
    Serve(Box<ServeArguments>),
    /// Run one node with etcd's flags, variables and config file
    Etcd(EtcdArguments),
    /// Read and write keys
    #[command(subcommand)]
    Kv(KvCommand),
    /// Print changes to keys as they happen
    Watch(WatchArguments),
    /// Grant, renew and revoke leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Acquire a lock and run a command while holding it
    Lock(LockArguments),
    /// List locks with their holders and waiters
    Locks(LocksArguments),
    /// Run a command as the elected leader, or show the leader
    Elect(ElectArguments),
    /// Send, receive and inspect messages
    #[command(subcommand)]
    Queue(QueueCommand),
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
    Jobs(JobsArguments),
    /// Run and recover transactions across services and databases
    #[command(subcommand)]
    Txn(TxnCommand),
    /// Show the role, term and lag of each node
    Status(StatusArguments),
    /// Manage cluster members and transfer leadership
    #[command(subcommand)]
    Member(MemberCommand),
    /// Check the health of each endpoint
    Health(HealthArguments),
    /// List, raise and clear alarms
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Back up and restore a cluster
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Copy etcd's data into a node's data folder
    Import(Box<ImportArguments>),
    /// Compact (delete) history older than a revision
    Compact(CompactArguments),
    /// Manage users
    #[command(subcommand)]
    User(UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(RoleCommand),
    /// Turn authentication on or off
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Create TLS certificates
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Look up keys and plan changes on a consistent-hash ring
    #[command(subcommand)]
    Ring(RingCommand),
    /// Run randomized failure simulations of a cluster
    Sim(SimArguments),
    /// Run and break Raft, Paxos and 2PC in a browser
    Lab(LabArguments),
    /// Print the version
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

/// Options that every command accepts.
#[derive(Args, Clone, Debug)]
pub(crate) struct GlobalArguments {
    /// Servers to try, in order [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "HOST:PORT,..", help_heading = "Global options")]
    endpoints: Option<String>,
    /// table, json or raw [default: table on a terminal, else raw]
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        value_parser = input::enum_parser::<Format>(),
        hide_possible_values = true,
        env = "ALTHING_OUTPUT",
        hide_env = true,
        help_heading = "Global options"
    )]
    output: Option<Format>,
    /// Request timeout, e.g. 500ms or 2m
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        value_parser = duration::parse,
        default_value = "5s",
        env = "ALTHING_TIMEOUT",
        hide_env = true,
        help_heading = "Global options"
    )]
    timeout: Duration,
    #[command(flatten)]
    user: UserArguments,
    #[command(flatten)]
    tls: TlsArguments,
}

impl GlobalArguments {
    /// Returns the output format, which by default depends on whether standard output is a
    /// terminal.
    pub(crate) fn format(&self) -> Format {
        self.output.unwrap_or_else(Format::automatic)
    }

    /// Returns the timeout of one request.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Builds a cluster client from the options and the environment. May prompt for a password.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let sources = [
            ("--endpoints", self.endpoints.clone()),
            ("ALTHING_ENDPOINTS", input::non_blank_env_variable("ALTHING_ENDPOINTS")),
            ("ETCDCTL_ENDPOINTS", input::non_blank_env_variable("ETCDCTL_ENDPOINTS")),
        ];
        let given = sources.into_iter().find_map(|(name, value)| Some((name, value?)));
        let (source, list) = given.unwrap_or_else(|| ("default", "127.0.0.1:2379".to_owned()));
        self.client_for(source, &list)
    }

    /// Like [`Self::client`], for the endpoints in `list`. Errors name `source` as their origin.
    pub(crate) fn client_for(&self, source: &str, list: &str) -> Result<Client, Failure> {
        let (endpoints, is_secure) = Address::parse_endpoints(list).map_err(|cause| {
            Failure::usage(format!("invalid endpoints in {source}")).cause(cause)
        })?;
        let credentials = Credentials::read_or_prompt(&self.user)?;
        let transport = Transport::new(&self.tls, credentials, is_secure)?;
        Ok(Client::new(endpoints, transport, self.timeout))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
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
        visit(&Arguments::command());
    }

    fn parse(line: &str) -> Result<String, clap::Error> {
        let arguments = Arguments::try_parse_from(format!("althing {line}").split(' '))?;
        Ok(format!("{:?}", arguments.command))
    }

    #[test]
    fn old_names_are_aliases_of_the_new_ones() {
        for (old, new, parsed) in [
            ("lock a --ttl 7s", "lock a --lease 7s", "lease: 7s"),
            ("elect a b --ttl 7s", "elect a b --lease 7s", "lease: 7s"),
            ("member lead n2", "member move-leader n2", "MoveLeader"),
            ("sim --storm 7s", "sim --fault-duration 7s", "fault_duration: 7s"),
            ("sim --operations 7", "sim --request-rate 7", "request_rate: Some(7)"),
        ] {
            let command = parse(new).expect(new);
            assert!(command.contains(parsed), "{command}");
            assert_eq!(parse(old).expect(old), command);
        }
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
