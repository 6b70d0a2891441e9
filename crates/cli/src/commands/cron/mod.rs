//! `althing cron`: runs a command or sends a message at each tick, once among several machines.

mod crontab;
mod file;
mod machine;
mod verbs;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::num::NonZero;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use althing::Althing;
use althing::queue::Message;
use althing::schedule::{Cron, Missed, Schedule, Tick};
use althing_command_jobs::needs::find_own_program;
use clap::{ArgGroup, Args, ValueEnum};
use serde_json::json;
use tokio::process::Command;

pub(crate) use self::verbs::CronVerb;
use crate::duration;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::with_logging;
use crate::outcome::Outcome;
use crate::output::{Format, note, print, print_json};
use crate::worker::{CommandWorker, WorkerArguments};

const LOG_FILTER: &str = "warn,althing::schedule=info";

/// Arguments of `althing cron`.
#[derive(Args, Debug)]
#[command(override_usage = "althing cron [OPTIONS] [NAME] [EXPRESSION] [-- <COMMAND>...]
       althing cron [OPTIONS] <NAME> --file <FILE>
       althing cron list|show|pause|resume|trigger|delete [OPTIONS] ...")]
#[command(group = ArgGroup::new("action").required(true).multiple(true), after_help = "\
Start it on any number of machines: each tick runs on one of them, after the one before it.
The command gets ALTHING_SCHEDULE, ALTHING_TICK and ALTHING_TOKEN. A tick that fails is logged and
not repeated; with --send, the queue repeats it. The first Ctrl-C waits for a running command, and
the second kills it.

Examples:
  althing cron report '30 2 * * MON-FRI' --zone Europe/Berlin -- ./report
  althing cron cleanup '*/5 * * * *' --send chores --body cleanup
  althing cron shop --file shop.crontab
  althing cron '0 0 L * *' --next 5")]
pub(crate) struct CronArguments {
    /// Name of the schedule or the crontab, the same on all machines
    pub(crate) name: String,
    /// MINUTE HOUR DAY MONTH WEEKDAY in quotes, with the seconds before them if needed, or a name
    /// such as @daily
    #[arg(required_unless_present_any = ["next", "file"])]
    expression: Option<String>,
    /// Run each entry of this crontab as a schedule
    #[arg(long, value_name = "FILE", group = "action")]
    #[arg(conflicts_with_all = ["expression", "command"])]
    #[arg(conflicts_with_all = ["send", "body", "order_key"])]
    file: Option<PathBuf>,
    /// The crontab has a user before each command, like /etc/crontab
    #[arg(long, requires = "file", conflicts_with = "expression")]
    system: bool,
    /// Time zone of the expression, such as Europe/Berlin [default: UTC]
    #[arg(long)]
    zone: Option<String>,
    /// Ticks that were due during an outage, an earlier run, or an unfinished message
    #[arg(long, value_name = "RULE", default_value = "latest", ignore_case = true)]
    missed: Rule,
    /// End a command after this time, with SIGTERM and 3 seconds later SIGKILL
    #[arg(long, value_name = "TIME", value_parser = duration::parse, conflicts_with = "send")]
    time_limit: Option<Duration>,
    /// How long a crash during a tick holds up the next
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::parse)]
    lease: Duration,
    /// Send a message to this queue instead of running a command
    #[arg(long, value_name = "QUEUE", group = "action", conflicts_with = "command")]
    send: Option<String>,
    /// Body of that message [default: the time of the tick]
    #[arg(long, requires = "send", conflicts_with = "command")]
    body: Option<String>,
    /// Key of that message, so that its handlers do not overlap
    #[arg(long, value_name = "KEY", requires = "send", conflicts_with = "command")]
    order_key: Option<String>,
    /// The engine that has that queue [default: --engine]
    #[arg(long, value_name = "URL", env = "ALTHING_CRON_TO", hide_env_values = true)]
    to: Option<String>,
    /// Print this many coming ticks, and exit
    #[arg(long, value_name = "COUNT", group = "action")]
    next: Option<NonZero<u16>>,
    #[command(flatten)]
    worker: WorkerArguments,
    /// Command and its arguments
    #[arg(last = true, group = "action")]
    command: Vec<OsString>,
}

impl CronArguments {
    fn schedule(&self, althing: &Althing, name: &str, cron: &Cron) -> Schedule {
        let missed = match self.missed {
            Rule::Latest => Missed::Latest,
            Rule::Skip => Missed::Skip,
            Rule::All => Missed::All,
        };
        let schedule = althing.schedule(name, cron.clone()).missed(missed).lease(self.lease);
        self.time_limit.into_iter().fold(schedule, Schedule::time_limit)
    }
}

/// What runs at each tick.
#[derive(Clone, Debug, Default)]
struct Program {
    words: Vec<OsString>,
    variables: BTreeMap<String, String>,
    /// `None` for the folder of this process.
    folder: Option<PathBuf>,
    input: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Rule {
    /// Run the latest of them as soon as possible
    Latest,
    /// Run none, except that a tick can start up to a minute late after an outage
    Skip,
    /// Run all in order, up to the latest 1,000
    All,
}

/// Runs `althing cron`.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: &CronArguments,
) -> Result<Outcome, Failure> {
    let name = arguments.name.as_str();
    let format = global.format();
    if let Some(path) = &arguments.file {
        return file::run(global, arguments, name, path).await;
    }
    // `--next` needs no name.
    let cron = Cron::new(arguments.expression.as_deref().unwrap_or(name))?;
    let cron = cron.zone(arguments.zone.as_deref().unwrap_or("UTC"))?;
    let Some(count) = arguments.next else {
        return with_logging(LOG_FILTER, None, serve(global, arguments, name, cron)).await;
    };
    let ticks =
        cron.ticks_after(SystemTime::now()).take(count.get().into()).map(|it| cron.format(it));
    match format {
        Format::Json => print_json(json!({ "ticks": ticks.collect::<Vec<_>>() }))?,
        Format::Table | Format::Raw => {
            print(ticks.map(|it| it + "\n").collect::<String>().as_bytes())?
        }
    }
    Ok(Outcome::Done)
}

async fn serve(
    global: &GlobalArguments,
    arguments: &CronArguments,
    name: &str,
    cron: Cron,
) -> Result<Outcome, Failure> {
    arguments.worker.metrics.start()?;
    // A machine without the program would take ticks from the others, and fail them.
    if let Some(program) = arguments.command.first()
        && find_own_program(program.as_encoded_bytes()).is_none()
    {
        let message = format!("cannot run `{}`: there is no such program", program.display());
        return Err(Failure::new(Kind::Other, message).hint("for a script, write `-- sh -c '...'`"));
    }
    let althing = global.connect_when_free().await?;
    let commands = arguments.worker.start(1)?;
    let next = cron.next_after(SystemTime::now()).map(|it| cron.format(it)).unwrap_or_default();
    note(global.format(), &format!("the next tick is at {next}"));
    let outcome = if let Some(queue) = &arguments.send {
        let destination = match &arguments.to {
            Some(url) => global.connect_to_when_free(&global.store.find(url, "--to")?).await?,
            None => althing.clone(),
        };
        let message = |tick: Tick| {
            let mut message =
                Message::new(arguments.body.clone().unwrap_or_else(|| cron.format(tick.time)));
            message.key.clone_from(&arguments.order_key);
            message
        };
        let queue = destination.queue(queue);
        let schedule = arguments.schedule(&althing, name, &cron);
        let sending = schedule.send_on(commands.worker.clone(), queue, message);
        commands.until_stopped(global.format(), sending).await
    } else {
        let program = Program { words: arguments.command.clone(), ..Program::default() };
        let running = run_commands(
            arguments.schedule(&althing, name, &cron),
            name.to_owned(),
            cron,
            program,
            arguments,
            commands.clone(),
        );
        commands.until_stopped(global.format(), running).await
    };
    althing.close().await;
    outcome
}

async fn run_commands(
    schedule: Schedule,
    name: String,
    cron: Cron,
    Program { words, variables, folder, input }: Program,
    arguments: &CronArguments,
    commands: CommandWorker,
) -> Result<(), althing::Error> {
    let worker = commands.worker.clone();
    let limit = arguments.time_limit;
    let handler = move |tick: Tick, interrupt| {
        let program = words[0].clone();
        let mut command = Command::new(&program);
        if let Some(folder) = &folder {
            command.current_dir(folder);
        }
        command.args(&words[1..]).envs(&variables).envs([
            ("ALTHING_SCHEDULE", name.clone()),
            ("ALTHING_TICK", cron.format(tick.time)),
            ("ALTHING_TOKEN", tick.token.to_string()),
        ]);
        let commands = commands.clone();
        let input = input.clone();
        async move {
            let started = commands.attempt(command, input.as_bytes(), &interrupt, limit).await;
            started.map_err(|error| format!("cannot run `{}`: {error}", program.display()))?
        }
    };
    schedule.run_on(worker, handler).await
}
