//! `althing run`: submits a job of commands, works on it and prints its results.

use std::ffi::OsString;
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::jobs::{Halt, HaltOn, Options, Phase, Status, Threshold};
use althing::queue::Feature;
use clap::Args;
use futures_util::TryStreamExt as _;
use regex_lite::Regex;
use serde_json::json;
use tokio::sync::watch;

use super::command::{CommandJob, Description, Executor, Input, Machine, Text, rows};
use super::inputs::{self, Inputs, Splitting};
use super::show::{JobLog, counts_text, has_text, print_result, status_json};
use super::template::{Template, Values};
use super::work::MachineArguments;
use crate::duration;
use crate::engine::EngineArguments;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::input::Separator;
use crate::logging::init_logging;
use crate::outcome::Outcome;
use crate::output::{Format, Progress, note, print_json};
use crate::runtime::blocking;
use crate::signals::{Signals, exit_code};

/// The interval at which the progress line reads the job's counters.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `althing run`.
#[derive(Args, Debug)]
#[command(after_help = "\
The inputs are the lines of standard input, or the words after :::. In the command, {} is the input,
{.} the input without extension, {/} its file name, {/.} that without extension, {//} its folder,
{2} a column, {#} the task's number and {%} the slot. Without any, the input is appended. A command
in one quoted word runs in sh, where an input is one word of data, whatever it contains.

Anyone who can write to the engine can make its workers run commands. Results appear in the order
of the inputs. Exits with 1 if a task failed. After Ctrl-C the job stays, and the same command
continues it.

Examples:
  find photos -name '*.png' | sort | althing run thumbs -- convert {} -resize 200 out/{/}
  althing run sums --joblog sums.log -- 'sha256sum {} | cut -c1-8' ::: *.iso")]
pub(crate) struct RunArguments {
    /// Name of the job
    name: String,
    /// Inputs end with a zero byte, as from `find -print0`
    #[arg(short = '0', long)]
    null: bool,
    /// Split each input into columns at this regular expression
    #[arg(short = 'C', long, value_name = "REGEX")]
    colsep: Option<Regex>,
    /// Inputs per command
    #[arg(long, value_name = "COUNT", default_value = "1")]
    batch: NonZero<u16>,
    /// Write a line for each task, in GNU parallel's format
    #[arg(long, value_name = "FILE", conflicts_with = "detach")]
    joblog: Option<PathBuf>,
    /// Stop early: now or soon, then fail, success or done, as in `soon,fail=3` or `now,done=10%`
    #[arg(long, value_name = "WHEN", value_parser = parse_halt)]
    halt: Option<HaltOption>,
    /// Start only when all tasks of this job have succeeded
    #[arg(long, value_name = "JOB")]
    after: Option<String>,
    /// Run inputs with the same key on the same machine; KEY has replacement strings, as in {//}
    #[arg(long, value_name = "KEY")]
    sticky: Option<OsString>,
    /// Time until the tasks of a dead worker start elsewhere
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = duration::parse)]
    lease: Duration,
    /// How long each result is kept
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration::parse)]
    keep: Duration,
    /// Submit the inputs and exit; `althing work` runs them
    #[arg(long)]
    detach: bool,
    /// Delete an existing job of this name with its results
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    machine: MachineArguments,
    #[command(flatten)]
    engine: EngineArguments,
    /// Command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// The inputs after `:::`, if the command has that word.
type Listed = Option<Vec<Vec<u8>>>;

/// The value of `--halt`, which is `None` for `never`.
#[derive(Clone, Copy, Debug)]
struct HaltOption(Option<Halt>);

/// Runs `althing run`.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: &RunArguments,
) -> Result<Outcome, Failure> {
    init_logging("warn");
    let (description, listed) = arguments.split_command()?;
    let template = description.template();
    template.check(arguments.batch.get().into())?;
    let inputs =
        inputs::check_ahead(inputs::read(listed, arguments.splitting()), &template).await?;
    let althing = arguments.engine.connect(global).await?;
    // The submission reports any other error, and retries a transient one.
    if althing.queue("jobs").guarantees().await.is_ok_and(|it| !it.supports(Feature::Results)) {
        return Err(Failure::usage("this engine cannot hold jobs, because it keeps no results")
            .hint("pass `--engine sqlite:jobs.db`, or the URL of PostgreSQL, MySQL or Redis"));
    }
    if let Some(name) = &arguments.after {
        if *name == arguments.name {
            return Err(Failure::usage("a job cannot run after itself"));
        }
        super::require(&althing.jobs(name), name).await?;
    }
    let run =
        Run { job: althing.jobs(&arguments.name), arguments, description, format: global.format() };
    let continues = run.prepare().await?;
    let mut signals = Signals::listen()?;
    // The worker waits for the submission of an existing job, which looks finished until then.
    let stage = watch::Sender::new(if continues || arguments.detach {
        Stage::Submitting
    } else {
        Stage::Working
    });
    let leading = async {
        let outcome = tokio::select! {
            outcome = run.submit_and_follow(inputs, &stage) => outcome,
            signal = signals.received() => {
                note(run.format, "the job stays; the same command continues it");
                Ok(Outcome::Exit(exit_code(signal)))
            }
        };
        stage.send_replace(Stage::Over);
        Ok(outcome)
    };
    tokio::try_join!(leading, run.work(&stage)).and_then(|(outcome, ())| outcome)
}

/// How far `althing run` has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Submitting,
    Working,
    Over,
}

struct Run<'a> {
    job: CommandJob,
    arguments: &'a RunArguments,
    description: Description,
    format: Format,
}

impl Run<'_> {
    /// Says what happens to an existing job. Returns whether this run continues one.
    async fn prepare(&self) -> Result<bool, Failure> {
        let Some(status) = self.job.status().await? else { return Ok(false) };
        let exists = format!("the job `{}` exists ({})", status.name, counts_text(&status));
        if self.arguments.replace {
            note(self.format, &format!("{exists}; deleting it with its results"));
            return Ok(self.job.delete().await.map(|()| false)?);
        }
        if status.description != json!(self.description) || status.phase == Phase::Cancelled {
            let cause = match status.phase {
                Phase::Cancelled => "it is cancelled",
                _ => "it has another command or working folder",
            };
            return Err(Failure::usage(exists).cause(cause).hint(REPLACE_HINT));
        }
        let plan = "its inputs must be the same; only open tasks and further inputs run";
        note(self.format, &format!("{exists}; {plan}"));
        Ok(true)
    }

    async fn submit_and_follow(
        &self,
        inputs: Inputs,
        stage: &watch::Sender<Stage>,
    ) -> Result<Outcome, Failure> {
        let options = self.options();
        let submit = async {
            self.job.submit_with(&options, inputs).await.map_err(|failure: Failure| {
                let is_conflict = failure.hint.as_deref() == Some(althing::jobs::CONFLICT_HINT);
                if is_conflict { failure.hint(REPLACE_HINT) } else { failure }
            })
        };
        if *stage.borrow() == Stage::Working {
            return tokio::try_join!(submit, self.follow()).map(|(_, outcome)| outcome);
        }
        let total = submit.await?.total;
        if !self.arguments.detach {
            stage.send_replace(Stage::Working);
            return self.follow().await;
        }
        let name = &self.arguments.name;
        note(
            self.format,
            &format!("`{name}` is submitted; `althing work` runs its tasks ({total})"),
        );
        if self.format == Format::Json {
            print_json(status_json(&super::require(&self.job, name).await?))?;
        }
        Ok(Outcome::Done)
    }

    /// Runs tasks while the stage is `Working`, and hands back those that are left.
    async fn work(&self, stage: &watch::Sender<Stage>) -> Result<(), Failure> {
        let (mut stage, slots) = (stage.subscribe(), self.arguments.machine.slots());
        let is_over =
            stage.wait_for(|it| *it != Stage::Submitting).await.map(|it| *it == Stage::Over);
        if is_over.unwrap_or(true) || slots == 0 {
            return Ok(());
        }
        let id = tokio::select! {
            id = self.own_id() => id?,
            _ = stage.wait_for(|it| *it == Stage::Over) => return Ok(()),
        };
        let machine = Machine::new(self.arguments.machine.name())?;
        let worker = self.job.worker().only(id).slots(slots).machine(&machine.name);
        let executor = Executor::new(machine, &self.arguments.name, &self.description, false);
        let stop = async { drop(stage.wait_for(|it| *it == Stage::Over).await) };
        Ok(worker.run_until(stop, move |task| executor.clone().run(task)).await?)
    }

    /// Waits for the job with this command. Another client can win the name for a different one.
    async fn own_id(&self) -> Result<u32, Failure> {
        loop {
            match self.job.status().await? {
                Some(status) if status.description == json!(self.description) => {
                    return Ok(status.id);
                }
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// Prints the results in order, with a progress line, until the job has stopped.
    async fn follow(&self) -> Result<Outcome, Failure> {
        let path = self.arguments.joblog.as_deref();
        let mut log =
            path.map(|path| JobLog::create(path, self.description.template())).transpose()?;
        let progress = Arc::new(Progress::spin(""));
        let printing = async {
            let mut results = self.job.results_in_order();
            while let Some(task) = results.try_next().await.map_err(missing_results)? {
                log.as_mut().map(|log| log.append(&task)).transpose()?;
                let (progress, format) = (progress.clone(), self.format);
                let has_text = has_text(&task, format);
                // A full pipe must not stop the worker or the signal handlers.
                let print = move || progress.suspend(|| print_result(&task, format));
                if has_text && !blocking(print).await? {
                    return Ok(false);
                }
            }
            Ok::<_, Failure>(true)
        };
        let is_complete = tokio::select! {
            is_complete = printing => is_complete?,
            failure = self.show_progress(&progress) => return Err(failure),
        };
        drop(progress);
        if !is_complete {
            return Ok(Outcome::Exit(exit_code(rustix::process::Signal::PIPE)));
        }
        self.conclude(&super::require(&self.job, &self.arguments.name).await?)
    }

    /// Returns only if the engine fails for good.
    async fn show_progress(&self, progress: &Progress) -> Failure {
        let mut first = None;
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let status = match self.job.status().await {
                Ok(Some(status)) => status,
                Ok(None) => continue,
                Err(error) => return error.into(),
            };
            let finished = status.done + status.failed;
            let (since, before) = *first.get_or_insert_with(|| (Instant::now(), finished));
            let mut text = counts_text(&status);
            if let (Some(_), recent @ 1..) = (status.total, finished.saturating_sub(before)) {
                let left = since.elapsed().as_secs_f64() * (status.open + status.running) as f64;
                text += &format!(
                    ", {} left",
                    duration::show(Duration::from_secs((left / recent as f64) as u64))
                );
            }
            progress.set(text);
        }
    }

    fn conclude(&self, status: &Status) -> Result<Outcome, Failure> {
        let wants_halt = self.arguments.halt.and_then(|it| it.0).is_some_and(|it| match it.on {
            HaltOn::Success => status.done > 0,
            HaltOn::Either => status.failed == 0,
            HaltOn::Failure => false,
        });
        if status.has_succeeded() || wants_halt && status.phase != Phase::Cancelled {
            return Ok(Outcome::Done);
        }
        let (name, phase) = (&status.name, status.phase.name());
        let failure = Failure::new(
            Kind::Other,
            format!("the job `{name}` is {phase}: {}", counts_text(status)),
        );
        Err(match status.failed {
            0 => failure,
            _ => failure
                .hint(format!("`althing jobs failed {name}`, then `althing jobs retry {name}`")),
        })
    }

    fn options(&self) -> Options<Input> {
        let RunArguments { lease, keep, after, halt, sticky, .. } = self.arguments;
        let mut options =
            Options::default().lease(*lease).retention(*keep).description(json!(self.description));
        if let Some(name) = after {
            options = options.after(name);
        }
        if let Some(HaltOption(Some(halt))) = halt {
            options = options.halt(*halt);
        }
        if let Some(key) = sticky {
            // The second word keeps the key from being a script.
            let template = Template::new(&[Vec::new(), key.as_encoded_bytes().to_vec()]);
            options = options.sticky(move |input: &Input| {
                let values = Values { rows: &rows(input)[..1], sequence: 0, slot: 0 };
                let words = template.expand(values).expect("no shell reads the key").words;
                words.into_iter().flat_map(OsString::into_encoded_bytes).collect()
            });
        }
        options
    }
}

const REPLACE_HINT: &str = "use another name, or --replace to delete that job";

/// Names the options of this command in the error with which incomplete results end.
fn missing_results(error: althing::Error) -> Failure {
    match error.kind() {
        althing::ErrorKind::Aborted => Failure::from(error)
            .hint("--replace runs all inputs again; --keep sets how long results are stored"),
        _ => error.into(),
    }
}

impl RunArguments {
    /// Returns the job's description, and the inputs after `:::` if there is one.
    fn split_command(&self) -> Result<(Description, Listed), Failure> {
        let words: Vec<_> =
            self.command.iter().map(|word| word.as_encoded_bytes().to_vec()).collect();
        let mut parts = words.split(|word| word == b":::");
        let command: Vec<_> = parts.next().unwrap_or_default().iter().cloned().map(Text).collect();
        let listed = parts.next().map(<[_]>::to_vec);
        if command.is_empty() || parts.next().is_some() {
            return Err(Failure::usage("expected a command, and at most one `:::` after it")
                .hint("for combinations, pipe one per line and use --colsep"));
        }
        let folder =
            Text(std::env::current_dir().unwrap_or_default().into_os_string().into_encoded_bytes());
        Ok((Description { command, folder }, listed))
    }

    fn splitting(&self) -> Splitting {
        let separator = if self.null { Separator::Nul } else { Separator::Line };
        Splitting { separator, columns: self.colsep.clone(), batch: self.batch.get().into() }
    }
}

fn parse_halt(text: &str) -> Result<HaltOption, &'static str> {
    const EXPECTED: &str = "expected `never`, or as in `soon,fail=3` or `now,success=10%`";
    let text = crate::input::normalize(text);
    let (when, condition) = match &*text {
        "never" | "0" => return Ok(HaltOption(None)),
        "1" => ("soon", "fail=1"),
        "2" => ("now", "fail=1"),
        other => other.split_once(',').ok_or(EXPECTED)?,
    };
    let (on, count) = condition.trim().split_once('=').ok_or(EXPECTED)?;
    let threshold = match count.strip_suffix('%') {
        Some(percent) => {
            percent.parse().ok().filter(|it| (1..=100).contains(it)).map(Threshold::Percent)
        }
        None => count.parse().ok().filter(|it| *it > 0).map(Threshold::Count),
    };
    let on = match on {
        "fail" => HaltOn::Failure,
        "success" => HaltOn::Success,
        "done" => HaltOn::Either,
        _ => return Err(EXPECTED),
    };
    let is_immediate = ["soon", "now"].iter().position(|it| *it == when).ok_or(EXPECTED)? == 1;
    Ok(HaltOption(Some(Halt { on, threshold: threshold.ok_or(EXPECTED)?, is_immediate })))
}
