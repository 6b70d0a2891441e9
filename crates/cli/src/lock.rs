//! `althing lock`: hold a lock, and run a command under it.

use std::ffi::OsString;
use std::time::Duration;

use althing::Guard;
use clap::Args;
use serde_json::json;

use crate::arguments::GlobalArguments;
use crate::engine::EngineArguments;
use crate::failure::Failure;
use crate::held::{Acquired, Held, WaitArguments};
use crate::output::{Format, json_text, print_line, printable};
use crate::signals::Signals;
use crate::{Outcome, duration};

/// Arguments of `althing lock`.
#[derive(Args, Debug)]
#[command(after_help = "\
The lock is held on the cluster, where users of etcd's client and its lock service stand in the
same line, or on another engine with --engine. Its lease is kept alive while the command runs.
When the lock is lost, or may be because no server has confirmed the lease in time, the command is
told to end (SIGTERM), and killed before another can hold the lock; the exit code is then 9. Signals
are forwarded to the command. If this program is killed, the command is killed too. Its children
end with it, unless it runs on a terminal. If this program is stopped, the command keeps running.

The command finds in its environment ALTHING_LOCK_NAME, _TOKEN and _LEASE, and _KEY where the
engine has a name for the place. The token grows
from holder to holder: whatever the command writes to should remember the highest it has seen and
refuse lower ones, because no lock can stop a write that is already on its way.

A lock keeps commands apart: of two that are started one after the other both run. For once a night
let the command remember the day, as in the last example.

The exit code is the command's, 128 + N where signal N ended it. Without a command the key and the
token are printed, and the lock is held until Ctrl-C.

Examples:
  althing lock jobs/nightly -- ./backup.sh
  althing lock jobs/nightly --no-wait -- sh -c 'echo my token is $ALTHING_LOCK_TOKEN'
  althing lock jobs/nightly --ttl 30s --wait 5m -- ./backup.sh
  althing lock jobs/nightly --engine redis://localhost -- ./backup.sh
  althing lock --no-wait -E 0 -- -name-with-a-dash -- ./backup.sh
  althing lock jobs/nightly -o json
  althing lock jobs/nightly -- sh -c '[ \"$(althing kv get jobs/day)\" = \"$1\" ] ||
    { ./backup.sh && althing kv put jobs/day \"$1\"; }' sh \"$(date +%F)\"")]
pub(crate) struct LockArguments {
    /// The lock's name
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// How long the lock outlives a holder that was killed or cut off
    #[arg(long, value_parser = duration::parse, default_value = "10s")]
    ttl: Duration,
    #[command(flatten)]
    wait: WaitArguments,
    #[command(flatten)]
    engine: EngineArguments,
    /// What to run while the lock is held
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Holds the lock.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: LockArguments,
) -> Result<Outcome, Failure> {
    let mut wait = arguments.wait;
    let althing = wait.connect(global, &arguments.engine).await?;
    // Before this there is nothing to be given back, and a signal may end us as any program.
    let mut signals = Signals::listen_to_all()?;
    let request = althing.lock(&arguments.name).acquire().lease(arguments.ttl);
    let held = match Held::acquire(althing, wait.limit(request), &mut signals).await {
        Ok(Acquired::Held(held)) => held,
        Ok(Acquired::Interrupted(code)) => return Ok(Outcome::Exit(code)),
        Err(failure) => return wait.failed(failure, global.format()),
    };
    let lease = arguments.engine.lease(held.guard());
    if arguments.command.is_empty() {
        let line = shown(held.guard(), &lease, &arguments.name, global.format());
        return held.until_a_signal(print_line(line), &mut signals).await;
    }
    let mut variables = held.variables("ALTHING_LOCK", lease);
    variables.push(("ALTHING_LOCK_NAME".to_owned(), arguments.name.into()));
    held.run(&arguments.command, &variables, &mut signals).await
}

fn shown(guard: &Guard, lease: &str, name: &str, format: Format) -> String {
    let (token, key) = (guard.token(), guard.key());
    match format {
        Format::Json => {
            json_text(json!({ "name": name, "key": key, "token": token.number(), "lease": lease }))
        }
        Format::Table => {
            format!("locked {}  token {token}; Ctrl-C unlocks it", printable(name.as_bytes()))
        }
        Format::Raw => format!("{}\t{token}", key.as_deref().unwrap_or(name)),
    }
}
