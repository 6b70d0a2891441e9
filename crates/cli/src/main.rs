//! The `althing` command: parses the arguments, runs a command and sets the exit code.
//!
//! [`command_line`] names the [`commands`], and these use the other modules. No module uses one
//! above it, which `cargo xtask tidy` checks.
//!
//! # Reading this crate
//!
//! What several commands share lies beside the folder `commands`. `store.rs` has the flags that
//! choose a store, `commands/jobs` the flags and output of jobs, and `commands/etcd/recovery.rs`
//! prepares a node's data folder. `command_line/grammar_tests.rs` holds the words of all commands
//! to the tables of `GRAMMAR.md`.

mod client;
mod command_line;
mod commands;
mod credentials;
mod databases;
mod dry_run;
mod duration;
mod engine;
mod failure;
mod global;
mod health_scope;
mod input;
mod interruption;
mod lab_page;
mod lease_id;
mod local_store;
mod logging;
mod monitoring;
mod outcome;
mod output;
mod peer;
mod reason;
mod runtime;
mod server;
mod settings;
mod store;
mod terminal;
mod traces;
mod transport;
mod with_lock;
mod worker;

use std::path::Path;
use std::process::ExitCode;

use crate::command_line::{Arguments, Command, ServerCommand, root_command, usage};
use crate::commands::share::ShareVerb;
use crate::commands::{
    alarm, certificate, compact, console, cron, dev, elect, etcd, health, import, jobs, kv, lab,
    lease, lock, locks, member, outbox, queue, ring, schema, serve, sim, snapshot, status, txn,
    users,
};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Format, print, print_json, print_line};
use crate::runtime::{block_on, block_on_all_cores};

/// A server allocates several times per request. The system allocator spends a tenth of the
/// server's time on that, and stalls when a large keyspace is freed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(code) = with_lock::run_if_wrapper().or_else(althing_process::run_if_watchdog) {
        return code;
    }
    if let Some(flags) = etcd::flags_of_this_process() {
        return finish(block_on(etcd::run(flags)), Format::Table, None);
    }
    if let Some(outcome) = jobs::run_if_agent() {
        return finish(outcome, Format::Table, None);
    }
    let arguments = match command_line::parse() {
        Ok(arguments) => arguments,
        Err(error) => return usage::report(error),
    };
    let global = arguments.global.clone();
    global.verbosity().apply();
    global.log_format.apply();
    arguments.command.warn_of_verb_as_name();
    let outcome = arguments.refuse_unused_flags().and_then(|()| run(arguments));
    let outcome = outcome.map_err(|failure| global.store.explain(failure));
    let store = global.store.name_after(outcome.as_ref().err().map(|failure| failure.kind));
    finish(outcome, global.format(), store)
}

fn finish(outcome: Result<Outcome, Failure>, format: Format, store: Option<&str>) -> ExitCode {
    if let (Ok(_), Some(store)) = (&outcome, store) {
        output::note_store(format, store);
    }
    match outcome {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Exit(code)) => ExitCode::from(code),
        Ok(Outcome::CompareFailed) => ExitCode::from(Kind::CompareFailed as u8),
        Err(failure) => {
            failure.report_with_store(format, store);
            ExitCode::from(failure.kind as u8)
        }
    }
}

fn run(arguments: Arguments) -> Result<Outcome, Failure> {
    let global = &arguments.global;
    match arguments.command {
        Command::Server(command) => run_server(global, command),
        Command::Serve(_) | Command::Etcd(_) => unreachable!("the parser puts them under `server`"),
        Command::Engine(command) => commands::engines::run(global, &command),
        Command::Kv(command) => block_on(kv::run(global, command)),
        Command::Lock(arguments) => block_on(lock::run(global, arguments)),
        Command::LockVerb(verb) => block_on(locks::run_verb(global, verb)),
        Command::Elect(arguments) => block_on(elect::run(global, arguments)),
        Command::Queue(command) => block_on_all_cores(queue::run(global, command)),
        Command::Cron(arguments) => block_on_all_cores(cron::run(global, &arguments)),
        Command::CronVerb(verb) => block_on(verb.run(global)),
        Command::Outbox(command) => block_on(outbox::run(global, command)),
        Command::Schema(arguments) => schema::run(global, &arguments),
        Command::Run(arguments) => block_on_all_cores(jobs::run(global, &arguments)),
        Command::Work(arguments) => block_on_all_cores(jobs::work(global, &arguments)),
        Command::Job(arguments) => block_on_all_cores(jobs::manage(global, arguments)),
        Command::Task(command) => block_on(commands::tasks::run(global, command)),
        Command::Worker(arguments) => block_on(commands::workers::run(global, arguments)),
        Command::Share(arguments) => block_on_all_cores(commands::share::share(global, &arguments)),
        Command::ShareVerb(ShareVerb::List) => block_on(commands::share::list(global)),
        Command::Fetch(arguments) => block_on_all_cores(commands::share::fetch(global, &arguments)),
        Command::Gossip(command) => block_on_all_cores(commands::gossip::run(global, command)),
        Command::Txn(command) => block_on(txn::run(global, command)),
        Command::Ring(command) => ring::run(&command, global.format()),
        Command::Lab(arguments) => block_on(lab::run(arguments, global.format())),
        Command::Console(arguments) => block_on_all_cores(console::run(global, &arguments)),
        Command::Doctor(arguments) => block_on(commands::doctor::run(global, &arguments)),
        Command::Version => print_version(global),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut root_command(), "althing", &mut script);
            print(&script).map(|()| Outcome::Done)
        }
        Command::Manual { folder } => write_man_pages(&folder),
    }
}

fn run_server(global: &GlobalArguments, command: ServerCommand) -> Result<Outcome, Failure> {
    match command {
        ServerCommand::Dev(dev) => block_on(dev::run(global, &dev)),
        ServerCommand::Serve(serve) => match settings::resolve(&serve, global.format())? {
            Some(settings) => block_on(serve::run(settings)),
            None => Ok(Outcome::Done),
        },
        ServerCommand::Etcd(arguments) => block_on(etcd::run(arguments.flags)),
        ServerCommand::Status(status) => block_on(status::run(global, status)),
        ServerCommand::Health(arguments) => block_on(health::run(global, arguments)),
        ServerCommand::Member(command) => block_on(member::run(global, command)),
        ServerCommand::Snapshot(command) => block_on(snapshot::run(global, command)),
        ServerCommand::Import(arguments) => block_on(import::run(global, &arguments)),
        ServerCommand::Alarm(command) => block_on(alarm::run(global, command)),
        ServerCommand::Lease(command) => block_on(lease::run(global, command)),
        ServerCommand::Compact(arguments) => block_on(compact::run(global, arguments)),
        ServerCommand::Auth(command) => block_on(users::auth::run(global, command)),
        ServerCommand::User(command) => block_on(users::user::run(global, command)),
        ServerCommand::Role(command) => block_on(users::role::run(global, command)),
        ServerCommand::Certificate(command) => certificate::run(&command, global.format()),
        ServerCommand::Sim(sim) => sim::run(&sim, global.format()),
    }
}

fn write_man_pages(folder: &Path) -> Result<Outcome, Failure> {
    let write_error = |error| {
        Failure::new(Kind::Other, format!("cannot write to {}", folder.display())).cause(error)
    };
    std::fs::create_dir_all(folder).map_err(write_error)?;
    clap_mangen::generate_to(root_command(), folder).map_err(write_error)?;
    Ok(Outcome::Done)
}

fn print_version(global: &GlobalArguments) -> Result<Outcome, Failure> {
    let version = env!("CARGO_PKG_VERSION");
    match global.format() {
        Format::Json => print_json(serde_json::json!({ "version": version, "api": "etcd v3" }))?,
        Format::Table => print_line(format!("althing {version} (etcd v3 API)"))?,
        Format::Raw => print_line(version)?,
    }
    Ok(Outcome::Done)
}
