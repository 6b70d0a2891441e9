//! What a job has from earlier runs, so that the next run knows each task by its input.
//!
//! The job only grows: a new input gets the next index, wherever it stands in the line. So
//! does an input whose result is out of date, and the job records its earlier task as retired.

mod activity;
mod arrangement;
mod edits;
mod order;
mod products;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;

use althing_engine_api::Error;
use althing_macros::compile_once;
use althing_work::jobs::{Phase, Status};
use futures_util::TryStreamExt as _;

pub use self::arrangement::RequiredTasks;
pub use self::edits::input_files_stamp;
pub use self::order::Order;
pub use self::products::HeldBackInputs;
use crate::indices::Indices;
use crate::inputs::Preview;
use crate::stored::{CommandJob, Input, Output, Parameters, Text};

/// The size of the inputs that are read into memory, with what each task needs beside its own.
const HISTORY_BYTES_MAX: usize = 512 << 20;
const TASK_OVERHEAD_BYTES: usize = 100;
/// How often the tasks are read, because one reading can miss a task that a worker hands back.
const READ_PASSES_MAX: usize = 3;

/// How often each value of an input occurs in the tasks that are not retired, by its hash.
type ValueCounts = HashMap<u64, u64>;

pub struct History {
    name: String,
    /// By their indices.
    tasks: Vec<Task>,
    values: ValueCounts,
    /// The hashes of the inputs' file names, without extensions.
    stems: HashSet<u64>,
    /// See [`Parameters::began`].
    began: Option<f64>,
    has_finished: bool,
}

struct Task {
    /// The input as JSON, which takes only one allocation.
    input: Box<[u8]>,
    state: State,
    /// When its command has run, as Unix time in seconds.
    time: Option<Range<f64>>,
    /// See [`Output::inputs_stamp`].
    stamp: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It waits, runs or has failed.
    Unfinished,
    Done,
    Retired,
}

/// A task that is done, and a file that is no longer as it was then.
pub struct StaleTask {
    pub index: u64,
    pub path: Text,
}

/// The tasks that have been found so far.
#[derive(Default)]
struct FoundTasks {
    tasks: BTreeMap<u64, Task>,
    values: ValueCounts,
    stems: HashSet<u64>,
    bytes: usize,
    retired: Indices,
}

impl History {
    /// Returns `None` unless the input of every task is known. That of an expired result is not.
    #[compile_once]
    pub async fn read(job: &CommandJob, status: &Status) -> Result<Option<Self>, Error> {
        let has_finished = status.phase == Phase::Finished;
        let counted = status.done + status.failed + status.running + status.open;
        let count = status.total.unwrap_or(counted + status.cancelled);

        let Parameters { began, retired, .. } = Parameters::of(status);
        let mut found = FoundTasks { retired, ..FoundTasks::default() };
        for _ in 0..if has_finished { 1 } else { READ_PASSES_MAX } {
            found.read(job).await?;
            if found.is_complete(count) {
                return Ok(Some(Self {
                    name: status.name.clone(),
                    tasks: found.tasks.into_values().collect(),
                    values: found.values,
                    stems: found.stems,
                    began,
                    has_finished,
                }));
            }
        }
        Ok(None)
    }

    pub const fn has_finished(&self) -> bool {
        self.has_finished
    }

    /// Returns the start of the run since which the job has been unfinished.
    pub fn unfinished_since(&self) -> Option<f64> {
        // The jobs of version 0.2 have not recorded it.
        let first_start = || self.run_periods().map(|time| time.start).min_by(f64::total_cmp);
        self.began.or_else(first_start).filter(|_| !self.has_finished)
    }

    /// Returns whether a line with these first inputs is that of the job.
    pub fn is_continued_by(&self, line: &Preview, demand: RequiredTasks) -> bool {
        let values: HashSet<_> = line.rows.iter().flatten().map(|value| hash(value)).collect();
        let is_in_line = |task: &Task| {
            task.decode().iter().flatten().all(|value| values.contains(&hash(&value.0)))
        };
        let mut demanded = self.tasks.iter().filter(|task| demand.includes(task));
        self.tasks.iter().any(is_in_line) && (!line.is_whole || demanded.all(is_in_line))
    }

    /// Makes the inputs of these tasks new.
    pub fn retire(&mut self, indices: &Indices) {
        let tasks = (0..).zip(&mut self.tasks).filter(|(index, _)| indices.contains(*index));
        tasks.for_each(|(_, task)| task.state = State::Retired);
    }

    fn run_periods(&self) -> impl Iterator<Item = &Range<f64>> {
        self.tasks.iter().flat_map(|task| &task.time)
    }
}

impl Task {
    fn decode(&self) -> Input {
        serde_json::from_slice(&self.input).expect("it was encoded here")
    }
}

impl FoundTasks {
    async fn read(&mut self, job: &CommandJob) -> Result<(), Error> {
        // The results are read last, so a task that finishes meanwhile is found among them.
        job.for_each_unfinished(|index, input| self.add(index, &input, State::Unfinished, None))
            .await?;

        let mut results = job.results_so_far();
        while let Some(task) = results.try_next().await? {
            let state = match task.failure {
                Some(_) => State::Unfinished,
                None if self.retired.contains(task.index) => State::Retired,
                None => State::Done,
            };
            self.add(task.index, &task.input, state, task.output.as_ref());
        }
        Ok(())
    }

    fn add(&mut self, index: u64, input: &Input, state: State, output: Option<&Output>) {
        if self.bytes > HISTORY_BYTES_MAX {
            return;
        }
        // A task can fail before its command starts.
        let time = output
            .filter(|output| output.start > 0.0)
            .map(|output| output.start..output.start + output.seconds);
        let stamp = output.and_then(|output| output.inputs_stamp);
        let task = Task { input: encode(input).into(), state, time, stamp };

        let bytes = task.input.len() + TASK_OVERHEAD_BYTES;
        if self.tasks.insert(index, task).is_none() {
            self.bytes += bytes;
            for value in input.iter().flatten() {
                self.stems.insert(hash(stem_of(&value.0)));
                *self.values.entry(hash(&value.0)).or_default() +=
                    u64::from(state != State::Retired);
            }
        }
    }

    /// Returns whether it has at least `count` tasks, and no gap.
    fn is_complete(&self, count: u64) -> bool {
        let end = self.tasks.last_key_value().map_or(0, |(index, _)| index.saturating_add(1));
        end == self.tasks.len() as u64 && end >= count
    }
}

fn encode(input: &Input) -> Vec<u8> {
    serde_json::to_vec(input).expect("it has no map")
}

fn stem_of(path: &[u8]) -> &[u8] {
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    name.split(|byte| *byte == b'.').next().unwrap_or_default()
}

fn hash(value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
