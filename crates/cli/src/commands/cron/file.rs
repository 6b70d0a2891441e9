//! `althing cron --file`: runs all entries of a crontab on one client and one worker.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use althing::AsClient as _;
use althing::schedule::crontab::Crontab;
use futures_util::future::join_all;
use serde_json::json;

use super::crontab::{Entry, Reader, all_lines};
use super::machine::Machine;
use super::{CronArguments, LOG_FILTER, Program, run_commands};
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::logging::with_logging;
use crate::outcome::Outcome;
use crate::output::{note, print_list, warn};

const BYTES_MAX: u64 = 1 << 20;

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: &CronArguments,
    name: &str,
    path: &Path,
) -> Result<Outcome, Failure> {
    let entries = load(arguments, name, path).map_err(|failure| Failure {
        message: format!("{}: {}", path.display(), failure.message),
        ..failure
    })?;
    let wants_mail = |entry: &Entry| entry.variables.get("MAILTO").is_some_and(|to| !to.is_empty());
    if entries.iter().any(|(entry, _)| wants_mail(entry)) {
        warn("Althing sends no mail for MAILTO; output and failures go to this process's log");
    }

    let Some(count) = arguments.next else {
        return with_logging(LOG_FILTER, None, serve(global, arguments, name, entries)).await;
    };
    let ticks = entries.iter().flat_map(|(Entry { line, name, cron, script, .. }, _)| {
        let times = cron.ticks_after(SystemTime::now()).take(count.get().into());
        times.map(move |time| {
            json!({ "line": line, "name": name, "tick": cron.format(time), "command": script })
        })
    });
    let columns = ["line", "name", "tick", "command"];
    print_list(global.format(), "ticks", &columns, &Vec::from_iter(ticks))?;
    Ok(Outcome::Done)
}

fn load(
    arguments: &CronArguments,
    name: &str,
    path: &Path,
) -> Result<Vec<(Entry, Program)>, Failure> {
    let bytes = File::open(path)
        .and_then(|file| althing_text::read_decoded(file, BYTES_MAX))
        .map_err(|error| Failure::usage("cannot read the file").cause(error))?;
    let whole = std::path::absolute(path).unwrap_or_default();
    let has_users =
        arguments.system || whole == Path::new("/etc/crontab") || whole.starts_with("/etc/cron.d");
    let entries = Reader::new(name, arguments.zone.as_deref(), has_users).read(&bytes)?;
    let machine = Machine::inspect();
    let prepare = |entry: Entry| (entry.line, machine.prepare(&entry).map(|it| (entry, it)));
    all_lines(entries.into_iter().map(prepare))
}

async fn serve(
    global: &GlobalArguments,
    arguments: &CronArguments,
    name: &str,
    entries: Vec<(Entry, Program)>,
) -> Result<Outcome, Failure> {
    arguments.worker.metrics.start()?;
    let althing = global.connect_when_free().await?;
    let lines = entries.iter().map(|(entry, _)| entry.stored.clone()).collect();
    let crontab = Crontab::join(althing.as_client(), name, lines, arguments.lease).await?;
    let names = crontab.schedule_names();

    // As in cron, no entry waits for another.
    let commands = arguments.worker.start(entries.len() as u32)?;
    let run = async |((Entry { line, cron, stored, .. }, program), name): (_, String)| {
        let next = cron.next_after(SystemTime::now()).map(|it| cron.format(it)).unwrap_or_default();
        note(global.format(), &format!("line {line} is `{name}`, and its next tick is at {next}"));
        let schedule = arguments.schedule(&althing, &name, &cron).of_line(&stored);
        let ended = run_commands(schedule, name, cron, program, arguments, commands.clone()).await;
        // The process must not go on without an entry, but the running commands may finish.
        ended.inspect_err(|_| commands.worker.stop())
    };
    let schedules = join_all(entries.into_iter().zip(names).map(run));
    // A process that waits for its last commands no longer decides which file holds.
    let keep_stored = async {
        tokio::select! {
            error = crontab.keep_stored() => {
                commands.worker.stop();
                Err(error)
            }
            () = commands.worker.slots().draining() => Ok(()),
        }
    };
    let all = async {
        let (ended, kept) = tokio::join!(schedules, keep_stored);
        ended.into_iter().chain([kept]).collect()
    };
    let outcome = commands.until_stopped(global.format(), all).await;
    althing.close().await;
    outcome
}
