//! Prints a job's results in order, and watches the job and its workers meanwhile.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use althing::jobs::{Results, Status, roster};
use althing_command_jobs::history::Order;
use althing_command_jobs::stored::{FinishedCommand, Input, Output};
use althing_command_jobs::worker::Machine;
use althing_process::signals::exit_code;
use futures_util::{StreamExt as _, TryStreamExt as _};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::Run;
use super::progress::{Meter, Situation};
use super::summary::Tally;
use crate::commands::jobs::show::{JobLog, Loaded, Printer};
use crate::commands::jobs::{EXPIRED_HINT, require_same, waiting_text};
use crate::failure::{Failure, Kind};
use crate::outcome::Outcome;
use crate::output::{Format, printable};
use crate::runtime::blocking;

/// The interval at which the job's counters are read.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The list of workers is read on every such look.
const LOOKS_PER_ROSTER: u32 = 4;
/// The interval at which `--line-buffer` prints new lines.
const LINE_INTERVAL: Duration = Duration::from_millis(50);
/// How long a job may be without a worker before the run says so. Workers list themselves by then.
const WORKER_WAIT: Duration = Duration::from_millis(2500);
/// The number of failures that are looked for ahead of the printed results.
const EARLY_FAILURES_MAX: usize = 100;

/// What printing and watching share.
struct Follower<'a> {
    run: &'a Run<'a>,
    printer: Arc<Printer>,
    /// The index of the result that is printed next.
    next: Arc<AtomicU64>,
    /// The first failures that are printed, also ahead of their results.
    announced: RefCell<BTreeSet<u64>>,
}

impl Run<'_> {
    /// Prints the results in order, with a progress line, until the job has stopped.
    pub(super) async fn follow(
        &self,
        printer: Printer,
        order: Option<Order>,
    ) -> Result<Outcome, Failure> {
        let meter = Meter::new(
            &self.identity.label,
            self.arguments.output.bar && self.format != Format::Json,
        );
        let printer = Arc::new(Printer { bar: meter.bar.clone(), ..printer });
        let follower =
            Follower { run: self, printer, next: Arc::default(), announced: RefCell::default() };
        let mut tally = Tally::new();
        let id = self.own_job().await?.id;
        let results = match order {
            Some(order) => order.sort(self.job.results_in_order(), follower.next.clone()),
            None => self.job.results_in_order(),
        };
        let is_complete = tokio::select! {
            is_complete = follower.gather(results, &mut tally, id) => is_complete,
            failure = follower.watch(meter, id) => Err(failure),
        };
        let status = require_same(&self.job, &self.identity.name, id).await?;
        if !is_complete? {
            return Ok(Outcome::Exit(exit_code(Signal::PIPE)));
        }
        self.conclude(&status, &tally)
    }
}

impl Follower<'_> {
    /// Returns `false` if standard output is closed.
    async fn gather(
        &self,
        results: Results<Input, Output>,
        tally: &mut Tally,
        id: u32,
    ) -> Result<bool, Failure> {
        let origin = &self.run.submitter.origin;
        // Files and blocks do not wait for the results of earlier tasks.
        let is_complete = tokio::select! {
            is_complete = self.print_results(results, tally, id) => is_complete?,
            Err(error) = origin.settle_all(&self.run.job, id) => return Err(error.into()),
        };
        if is_complete {
            self.printer.file.iter().for_each(|file| file.clear_unfinished_mark());
            origin.finish().await?;
        }
        Ok(is_complete)
    }

    async fn print_results(
        &self,
        mut results: Results<Input, Output>,
        tally: &mut Tally,
        id: u32,
    ) -> Result<bool, Failure> {
        let Run { arguments, description, submitter, .. } = self.run;
        let log =
            arguments.output.joblog.as_deref().map(|it| JobLog::open(it, description.template()));
        let mut log = log.transpose()?;
        loop {
            let task = match &submitter.live {
                None => results.try_next().await,
                Some(live) => match timeout(LINE_INTERVAL, results.try_next()).await {
                    Ok(task) => task,
                    Err(_) => {
                        let lines = live.take_lines(self.next.load(Ordering::Relaxed));
                        let print = move |to: &Printer| {
                            lines.iter().try_fold(true, |is_open, it| {
                                Ok::<_, Failure>(is_open && to.print_lines(it)?)
                            })
                        };
                        match self.with_printer(print).await? {
                            true => continue,
                            false => return Ok(false),
                        }
                    }
                },
            };
            let Some(task) = task.map_err(missing_results)? else { return Ok(true) };
            submitter.origin.settle(id, &task).await?;
            let is_of_other_run = self.run.input_count.get().is_some_and(|own| task.index >= *own);
            if is_of_other_run || task.output.as_ref().is_some_and(Output::is_skipped) {
                self.next.store(task.index + 1, Ordering::Relaxed);
                continue;
            }
            tally.add(&task);
            log.as_mut().map(|log| log.append(&task)).transpose()?;
            if !self.print(task).await? {
                return Ok(false);
            }
        }
    }

    async fn print(&self, task: FinishedCommand) -> Result<bool, Failure> {
        self.next.store(task.index + 1, Ordering::Relaxed);
        let token = task.output.as_ref().map_or(0, |it| it.token);
        let printed =
            self.run.submitter.live.as_ref().map_or([0; 2], |live| live.finish(task.index, token));
        if task.index < self.run.parameters.printed_tasks() || !self.printer.has_text(&task) {
            return Ok(true);
        }
        let is_announced = self.announced.borrow().contains(&task.index);
        if task.failure.is_some() && self.announced.borrow().len() < EARLY_FAILURES_MAX {
            self.announced.borrow_mut().insert(task.index);
        }
        let passed = self.run.submitter.origin.transit.take(task.index, token);
        let mut loaded = Loaded::with_passed(&self.run.job, task, passed).await?;
        (loaded.printed, loaded.is_announced) = (printed, is_announced);
        self.with_printer(move |to| to.print(&loaded)).await
    }

    /// A full pipe must not stop the worker or the signal handlers.
    async fn with_printer<T: Send + 'static>(
        &self,
        print: impl FnOnce(&Printer) -> T + Send + 'static,
    ) -> T {
        let printer = self.printer.clone();
        blocking(move || print(&printer)).await
    }

    async fn say(&self, line: String) {
        self.with_printer(move |to| to.say(&printable(line.as_bytes()))).await;
    }

    async fn say_once(&self, line: String) {
        self.with_printer(move |to| to.say_once(&line)).await;
    }

    /// Shows the progress. Returns only if the engine fails for good, or no worker can go on.
    async fn watch(&self, mut meter: Meter, id: u32) -> Failure {
        let mut machines = BTreeSet::new();
        let althing = &self.run.connection.althing;
        let mut counts = (0, 0);
        let mut last_activity = Instant::now();
        for look in 0_u32.. {
            sleep(WATCH_INTERVAL).await;
            let status = match self.run.job.status().await {
                Ok(Some(status)) if status.id == id => status,
                Ok(_) => continue,
                Err(error) => return error.into(),
            };
            let may_announce =
                self.run.format != Format::Json && counts.1 < EARLY_FAILURES_MAX as u64;
            if may_announce
                && status.failed != counts.1
                && let Err(error) = self.announce_failures().await
            {
                return error.into();
            }
            if look % LOOKS_PER_ROSTER == 1 {
                machines = self.read_roster(&status).await;
            }
            let is_moving = std::mem::replace(&mut counts, (status.done, status.failed)) != counts;
            // The tasks of a killed run count as running until a machine looks for tasks.
            let is_waiting = match self.run.sources.starts_workers() {
                true => status.open + status.running > 0,
                false => status.open > 0 && status.running == 0,
            };
            if is_moving || !is_waiting || !machines.is_empty() {
                last_activity = Instant::now();
            }
            if let Some(text) = waiting_text(althing, &status).await {
                last_activity = Instant::now();
                if WATCH_INTERVAL * look > WORKER_WAIT && self.run.format != Format::Json {
                    self.say_once(text).await;
                }
            }
            let lacks_workers = last_activity.elapsed() > WORKER_WAIT;
            if lacks_workers && let Err(failure) = self.report_no_worker(&status).await {
                return failure;
            }
            let is_typing = self.run.is_typed && status.total.is_none();
            if !is_typing
                && let Some(line) =
                    meter.update(&status, Situation { machines: machines.len(), lacks_workers })
            {
                self.say(line).await;
            }
        }
        std::future::pending().await
    }

    /// Prints the failures whose results wait for earlier tasks.
    async fn announce_failures(&self) -> Result<(), althing::Error> {
        let mut failed = self.run.job.failed().take(EARLY_FAILURES_MAX);
        while let Some(task) = failed.try_next().await? {
            // The next result is printed in a moment, and its failure belongs after its output.
            if task.index > self.next.load(Ordering::Relaxed)
                && self.announced.borrow_mut().insert(task.index)
            {
                self.with_printer(move |to| to.announce(&task)).await;
            }
        }
        Ok(())
    }

    /// Returns the machines that work for the job, and repeats the warnings of other workers.
    async fn read_roster(&self, status: &Status) -> BTreeSet<String> {
        let own =
            self.run.machine.as_ref().map(|it| format!("{}:{}", it.name(), std::process::id()));
        // This process works also while the engine cannot list it.
        let works =
            |it: &&Arc<Machine>| it.reason_for_leaving(&status.name).is_none() && !it.is_draining();
        let mut machines = BTreeSet::from_iter(
            self.run.machine.iter().filter(works).map(|it| it.name().to_owned()),
        );
        let seats = &self.run.submitter.seats;
        machines.extend(seats.working());
        // The job does not depend on this list.
        for (_, worker) in roster::list(&self.run.connection.althing).await.unwrap_or_default() {
            let Some(job) = worker.jobs.iter().find(|it| it.id == status.id) else { continue };
            // Without a link to this process, a worker gets no file and no block.
            let works = job.left.is_none() && !self.run.description.needs_submitter();
            machines.extend(works.then(|| worker.machine.clone()));
            let is_said = own == Some(worker.name()) || seats.knows(&worker.machine);
            for text in worker.warnings(status.id).into_iter().filter(|_| !is_said) {
                self.say_once(text).await;
            }
        }
        machines
    }

    /// Fails if this process has left the job too. Otherwise it says once that it waits.
    async fn report_no_worker(&self, status: &Status) -> Result<(), Failure> {
        let name = &status.name;
        let work = self.run.connection.command("work");
        let open = status.open + status.running;
        let message = format!("no worker can run `{name}`, so {open} tasks stay open");
        let awaited = self.run.submitter.seats.prospect().map_err(|(kind, reasons)| {
            let kind = if kind == althing::ErrorKind::Unreachable {
                Kind::Unreachable
            } else {
                Kind::Other
            };
            Failure::new(kind, &message)
                .cause(reasons)
                .hint("remove the cause and repeat, with --replace if the command changes")
        })?;
        let left = self.run.machine.as_ref().and_then(|it| it.reason_for_leaving(name));
        if let Some(reason) = left.filter(|_| awaited.is_empty()) {
            return Err(Failure::new(Kind::Other, message).cause(reason).hint(format!(
                "remove the cause and repeat, with --replace if the command changes, or start \
                 {work} where it can run"
            )));
        }
        let line = match self.run.machine {
            _ if !awaited.is_empty() => format!("waiting for {awaited}"),
            None if self.run.description.needs_submitter() => {
                format!(
                    "waiting for workers; start {work} where it reaches this machine, or the \
                     reverse"
                )
            }
            Some(_) => format!("waiting for workers; start {work} on a machine"),
            None => format!("waiting for workers, because -j 0 runs nothing here; start {work}"),
        };
        if self.run.format != Format::Json {
            self.say_once(line).await;
        }
        Ok(())
    }
}

/// Names the options of this command in the error with which incomplete results end.
fn missing_results(error: althing::Error) -> Failure {
    match error.kind() {
        althing::ErrorKind::Aborted => Failure::from(error).hint(EXPIRED_HINT),
        _ => error.into(),
    }
}
