//! Asks Slurm for as many nodes as the backlog can use, and gives the idle ones back.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;
use std::time::Duration;

use althing_engine_api::Error;
use althing_work::jobs::Job;
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::unfold;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::allocation::Allocation;
use super::{Pool, StopReason, slurm};
use crate::Invalid;
use crate::machine_states::State;
use crate::resources::Resources;

const SOURCE_NAME: &str = "Slurm";
/// The number of batch jobs that wait in Slurm's queue.
const PENDING_JOBS_MAX: usize = 8;
/// The first and the longest pause between two looks at Slurm's queue, which all its users share.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));
/// The pause after a refused submission, as at a limit of the account.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);
/// What `sbatch` says if its controller is down or busy.
const OUTAGE_MESSAGES: [&str; 3] = ["timed out", "Unable to contact", "does not answer"];
/// The run stops submitting after this many rounds of allocations that end before any task
/// finishes.
const FAILED_ROUNDS_MAX: usize = 3;

/// How workers are submitted.
pub struct Sbatch {
    options: Vec<String>,
    task_cores: u32,
    workers_max: usize,
    idle: Duration,
}

/// What the allocations that run report to the part that submits.
struct Scaler<'a> {
    settings: &'a Sbatch,
    pool: &'a Pool<'a>,
    running: Cell<usize>,
    /// The allocations that have ended early since a task last finished, and the last reason.
    early_ends: RefCell<(usize, String)>,
}

impl Sbatch {
    /// By default, a worker has room for one task. `options` are those of `sbatch`, and replace
    /// that.
    pub fn new(
        options: &str,
        needs: Option<Resources>,
        (workers_max, idle): (usize, Duration),
    ) -> Result<Self, Invalid> {
        let mut given =
            shlex::split(options).ok_or_else(|| Invalid::new("--sbatch has an unclosed quote"))?;
        if let Some(at) =
            given.windows(2).position(|pair| pair == ["-N", "1"] || pair == ["--nodes", "1"])
        {
            given.drain(at..at + 2);
        }
        given.retain(|word| word != "-N1" && word != "--nodes=1");

        let has = |starts: &[&str]| {
            given.iter().any(|word| starts.iter().any(|start| word.starts_with(start)))
        };
        if has(&["-N", "--nodes", "-a", "--array", "-W", "--wait", "--wrap", "-M", "--clusters"]) {
            return Err(Invalid::new("--sbatch describes one worker on one node of this cluster")
                .hint(
                    "leave out --nodes, --array, --wait, --wrap and --clusters; --workers \
                     sets their number",
                ));
        }

        let mut options = vec!["--output=/dev/null".to_owned()];
        if let Some(Resources { cores, gpus, memory_bytes }) = needs {
            let mebibytes = memory_bytes.div_ceil(u64::from(cores) << 20);
            options.extend((!has(&["--cpus-per-gpu"])).then(|| format!("--cpus-per-task={cores}")));
            // A whole node has all its cores, and seldom that much memory for each.
            let memory = if given.iter().any(|word| word == "--exclusive") {
                "--mem=0".to_owned()
            } else {
                format!("--mem-per-cpu={mebibytes}M")
            };
            options.extend((mebibytes > 0 && !has(&["--mem"])).then_some(memory));
            let gpus = gpus.filter(|count| *count > 0 && !has(&["--gres=", "--gpus", "-G"]));
            options.extend(gpus.map(|count| format!("--gres=gpu:{count}")));
        }

        options.extend(given);
        Ok(Self { options, task_cores: needs.map_or(0, |needs| needs.cores), workers_max, idle })
    }

    pub(super) async fn scale_to_backlog(&self, pool: &Pool<'_>) -> Result<(), Error> {
        let scaler =
            Scaler { settings: self, pool, running: Cell::new(0), early_ends: RefCell::default() };

        let (granting, granted) = mpsc::channel(1);
        let granted =
            unfold(granted, async |mut granted| Some((Ok(granted.recv().await?), granted)));
        let work = granted
            .try_for_each_concurrent(None, |allocation| scaler.work_in_allocation(allocation));

        let submit = async {
            let mut queued = Vec::new();
            let given_up =
                pool.stop.run_until_cancelled(scaler.keep_submitting(&mut queued, granting)).await;
            join_all(queued.into_iter().map(Allocation::cancel)).await;
            if let Some(reason) = given_up.transpose()? {
                (pool.warn)(&format!("no further worker is submitted: {reason}"));
                pool.machine_states.set(SOURCE_NAME, State::Unfit(reason));
            }
            Ok(())
        };

        tokio::try_join!(work, submit).map(drop)
    }
}

impl Scaler<'_> {
    async fn work_in_allocation(&self, allocation: Allocation) -> Result<(), Error> {
        let (place, ending) = match slurm::nodes_of(&allocation.id).await {
            Ok(nodes) => {
                let ending = self.pool.run_machine(&nodes[0], Some(self.settings.idle)).await?;
                (format!(" on {}", nodes[0].name), ending)
            }
            Err(complaint) => (String::new(), StopReason::Unreachable(complaint)),
        };

        match ending {
            StopReason::Done => {}
            // The next node is likely to be unfit too, so this counts as several early ends.
            StopReason::Unfit(reason) => self.note_early_end(FAILED_ROUNDS_MAX - 1, reason),
            StopReason::Lost(reason) | StopReason::Unreachable(reason) => {
                (self.pool.warn)(&format!(
                    "the run lost Slurm's job {}{place}; its tasks go back: {reason}",
                    allocation.id
                ));
                self.note_early_end(1, reason);
            }
        }
        allocation.cancel().await;
        self.running.update(|count| count - 1);
        Ok(())
    }

    fn note_early_end(&self, weight: usize, reason: String) {
        self.early_ends.replace_with(|(count, _)| (*count + weight, reason));
    }

    /// Returns only if more workers would not help, with the reason.
    async fn keep_submitting(
        &self,
        queued: &mut Vec<Allocation>,
        granting: mpsc::Sender<Allocation>,
    ) -> Result<String, Error> {
        let job = Job::<(), ()>::new(self.pool.client, &self.pool.status.name);
        let mut pause = POLL_INTERVAL.0;
        let mut next_submission = Instant::now();
        let mut last_backlog = Instant::now();
        let mut finished = 0;
        let mut peak_workers = 0;
        self.report_waiting("submitting");

        while let Some(status) = job.status().await? {
            if std::mem::replace(&mut finished, status.done + status.failed) != finished {
                self.early_ends.take();
            }

            let (early_ends, reason) = self.early_ends.borrow().clone();
            // A round has only the workers that the remaining tasks need.
            let round = peak_workers.min(self.wanted_workers(status.open + status.running)).max(1);
            if early_ends >= FAILED_ROUNDS_MAX * round {
                return Ok(format!("the workers end before any task does: {reason}"));
            }

            // A task whose worker is gone counts as running until another worker looks for tasks.
            let has_backlog = status.open > 0 || status.running > 0 && self.running.get() == 0;
            let mut wanted = 0;
            if has_backlog && !status.phase.has_stopped() && job.may_start(&status).await? {
                last_backlog = Instant::now();
                wanted = self.wanted_workers(status.open + status.running);
            } else if last_backlog.elapsed() > self.settings.idle {
                queued.clear();
            }

            while queued.len() < wanted.saturating_sub(self.running.get()).min(PENDING_JOBS_MAX)
                && next_submission <= Instant::now()
            {
                match Allocation::submit(&status.name, &self.settings.options).await {
                    Ok(allocation) => queued.push(allocation),
                    Err(reason)
                        if peak_workers == 0
                            && !OUTAGE_MESSAGES.iter().any(|outage| reason.contains(outage)) =>
                    {
                        return Ok(format!(
                            "`sbatch {}` says: {reason}",
                            self.settings.options.join(" ")
                        ));
                    }
                    Err(reason) => {
                        (self.pool.warn)(&format!("cannot submit a further worker now: {reason}"));
                        next_submission = Instant::now() + REFUSAL_PAUSE;
                    }
                }
                peak_workers = peak_workers.max(queued.len() + self.running.get());
                pause = POLL_INTERVAL.0;
            }

            sleep(pause).await;
            for granted in self.take_granted(queued).await {
                self.running.update(|count| count + 1);
                // The receiver ends only with this call.
                let _ = granting.send(granted).await;
            }

            pause = if queued.is_empty() {
                POLL_INTERVAL.0
            } else {
                (pause * 5 / 4).min(POLL_INTERVAL.1)
            };
        }
        Ok("the job is deleted".to_owned())
    }

    async fn take_granted(&self, queued: &mut Vec<Allocation>) -> Vec<Allocation> {
        let mut granted = Vec::new();
        if queued.is_empty() {
            return granted;
        }

        let jobs = Vec::from_iter(queued.iter().map(|allocation| &*allocation.id)).join(",");
        let listing = match slurm::run_slurm_program(
            "squeue",
            &["--noheader", "--all", "--format=%i|%T|%C|%r", "--jobs", &jobs],
        )
        .await
        {
            Ok(listing) => listing,
            Err(complaint) if complaint.contains("Invalid job id") => String::new(),
            Err(complaint) => {
                self.report_waiting(&complaint);
                return granted;
            }
        };

        for allocation in std::mem::take(queued) {
            let mut rows = listing.lines().map(|line| Vec::from_iter(line.trim().splitn(4, '|')));
            match rows.find(|row| row[0] == allocation.id).as_deref() {
                Some([_, "RUNNING", ..]) => granted.push(allocation),
                Some([_, "PENDING" | "CONFIGURING" | "SUSPENDED", cores, why]) => {
                    self.init_worker_size(cores.parse().unwrap_or(1));
                    self.report_waiting(if *why == "None" { "queued" } else { why });
                    queued.push(allocation);
                }
                _ => self
                    .note_early_end(1, format!("Slurm's job {} has ended unused", allocation.id)),
            }
        }
        granted
    }

    /// Only one worker is submitted until Slurm tells its size.
    fn wanted_workers(&self, tasks: u64) -> usize {
        match self.pool.latest_size.load(Ordering::Relaxed) {
            0 => 1,
            size => self.settings.workers_max.min(tasks.div_ceil(size.into()) as usize),
        }
    }

    fn init_worker_size(&self, cores: u32) {
        let fitting = cores.checked_div(self.settings.task_cores).unwrap_or(u32::MAX);
        let size = self.pool.slots.of(cores).min(fitting).max(1);
        // It is set only once, because a worker that has started reports the true size.
        let _ =
            self.pool.latest_size.compare_exchange(0, size, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn report_waiting(&self, why: &str) {
        self.pool.machine_states.set(SOURCE_NAME, State::Queued(why.to_owned()));
    }
}
