//! The `althing` command: parse, do, exit code.
//!
//! Every command is a module that takes its arguments and gives back an [`Outcome`] or a
//! [`failure::Failure`]; what it finds goes to the standard output, everything else to the standard
//! error. Nothing in here decides anything about the store: that is the node's.

mod alarm;
mod arguments;
mod certificate;
mod client;
mod command_line;
mod compact;
mod credentials;
mod dev;
mod duration;
mod elect;
mod engine;
mod failure;
mod health;
mod held;
mod help;
mod input;
mod interruption;
mod kv;
mod lease;
mod lock;
mod locks;
mod member;
mod output;
mod ring;
mod roam;
mod serve;
mod settings;
mod signals;
mod sim;
mod snapshot;
mod status;
mod traces;
mod transport;
mod txn;
mod usage;
mod users;
mod watch;

use std::path::Path;
use std::process::ExitCode;

use crate::arguments::{Arguments, Command, GlobalArguments};
use crate::failure::{Failure, Kind};
use crate::output::{Format, print, print_json, print_line};

/// A server allocates several times a request; the system's allocator takes a tenth of its time for
/// that, and stalls when a large keyspace is freed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How a command that worked ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// As asked.
    Done,
    /// A transaction took its second branch, which a script wants to know.
    CompareFailed,
    /// As the command did that was run, or by a signal: 128 and its number.
    Exit(u8),
}

fn main() -> ExitCode {
    if let Some(code) = held::run_if_leashed().or_else(held::run_if_watchdog) {
        return code;
    }
    let arguments = match command_line::parse() {
        Ok(arguments) => arguments,
        Err(error) => return usage::report(error),
    };
    let format = arguments.global.format();
    match run(arguments) {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Exit(code)) => ExitCode::from(code),
        Ok(Outcome::CompareFailed) => ExitCode::from(Kind::CompareFailed as u8),
        Err(failure) => {
            failure.report(format);
            ExitCode::from(failure.kind as u8)
        }
    }
}

fn run(arguments: Arguments) -> Result<Outcome, Failure> {
    let global = &arguments.global;
    match arguments.command {
        Command::Dev(dev) => wait(dev::run(&dev, global.format())),
        Command::Serve(serve) => match settings::resolve(&serve, global.format())? {
            Some(settings) => wait(serve::run(settings)),
            None => Ok(Outcome::Done),
        },
        Command::Kv(command) => wait(kv::run(global, command)),
        Command::Watch(arguments) => wait(watch::run(global, arguments)),
        Command::Lease(command) => wait(lease::run(global, command)),
        Command::Lock(arguments) => wait(lock::run(global, arguments)),
        Command::Locks(arguments) => wait(locks::run(global, arguments)),
        Command::Elect(arguments) => wait(elect::run(global, arguments)),
        Command::Txn(command) => wait(txn::run(global, command)),
        Command::Health(arguments) => wait(health::run(global, arguments)),
        Command::Alarm(command) => wait(alarm::run(global, command)),
        Command::Snapshot(command) => wait(snapshot::run(global, command)),
        Command::Compact(arguments) => wait(compact::run(global, arguments)),
        Command::Certificate(command) => certificate::run(&command, global.format()),
        Command::Ring(command) => ring::run(&command, global.format()),
        Command::Sim(sim) => sim::run(&sim, global.format()),
        Command::Member(command) => wait(member::run(global, command)),
        Command::Status(status) => wait(status::run(global, status)),
        Command::User(command) => wait(users::user::run(global, command)),
        Command::Role(command) => wait(users::role::run(global, command)),
        Command::Auth(command) => wait(users::auth::run(global, command)),
        Command::Version => version(global),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::grammar(), "althing", &mut script);
            print(&script).map(|()| Outcome::Done)
        }
        Command::Manual { folder } => manual(&folder),
    }
}

/// Runs one command to its end. One thread is enough for one request.
fn wait<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(Kind::Other, "cannot start the async runtime").cause(error)
    })?;
    let outcome = runtime.block_on(command);
    // What still blocks was given up on; the process must not wait for it.
    runtime.shutdown_background();
    outcome
}

fn manual(folder: &Path) -> Result<Outcome, Failure> {
    let cannot = |error| {
        Failure::new(Kind::Other, format!("cannot write to {}", folder.display())).cause(error)
    };
    std::fs::create_dir_all(folder).map_err(cannot)?;
    clap_mangen::generate_to(help::grammar(), folder).map_err(cannot)?;
    Ok(Outcome::Done)
}

fn version(global: &GlobalArguments) -> Result<Outcome, Failure> {
    let version = env!("CARGO_PKG_VERSION");
    match global.format() {
        Format::Json => print_json(serde_json::json!({ "version": version, "api": "etcd v3" }))?,
        Format::Table => print_line(format!("althing {version} (etcd v3 API)"))?,
        Format::Raw => print_line(version)?,
    }
    Ok(Outcome::Done)
}
