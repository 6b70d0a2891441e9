//! What a job has from earlier runs, so that the next run knows each task by its input.
//!
//! The job only grows: a new input gets the next index, wherever it stands in the line.

mod arrangement;
mod order;
mod products;

use std::collections::{BTreeMap, HashSet};
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use althing::Error;
use althing::jobs::{Phase, Status};
use althing_macros::compile_once;
use futures_util::TryStreamExt as _;

pub use self::arrangement::Demand;
pub use self::order::Order;
pub use self::products::HeldBack;
use crate::inputs::Preview;
use crate::stored::{CommandJob, Input, Parameters};

/// The size of the inputs that are read into memory, with what each task needs beside its own.
const BYTES_MAX: usize = 512 << 20;
const TASK_BYTES: usize = 100;
/// A reading can miss a task that a worker hands back.
const READINGS_MAX: usize = 3;

pub struct History {
    name: String,
    /// By their indices.
    tasks: Vec<Task>,
    /// The hashes of the values in all inputs, and the number of those values.
    values: HashSet<u64>,
    value_count: u64,
    /// See [`Parameters::began`].
    began: Option<f64>,
    has_finished: bool,
}

struct Task {
    /// As JSON, which takes one allocation.
    input: Box<[u8]>,
    is_done: bool,
    /// When its command has run, as Unix time in seconds.
    time: Option<Range<f64>>,
}

/// The tasks that have been found so far.
#[derive(Default)]
struct Found {
    tasks: BTreeMap<u64, Task>,
    values: HashSet<u64>,
    value_count: u64,
    bytes: usize,
}

impl History {
    /// Returns `None` unless the input of every task is known. That of an expired result is not.
    #[compile_once]
    pub async fn read(job: &CommandJob, status: &Status) -> Result<Option<Self>, Error> {
        let has_finished = status.phase == Phase::Finished;
        let counted = status.done + status.failed + status.running + status.open;
        let count = status.total.unwrap_or(counted + status.cancelled);

        let mut found = Found::default();
        for _ in 0..if has_finished { 1 } else { READINGS_MAX } {
            found.read(job).await?;
            if found.has_first(count) {
                return Ok(Some(Self {
                    name: status.name.clone(),
                    tasks: found.tasks.into_values().collect(),
                    values: found.values,
                    value_count: found.value_count,
                    began: Parameters::of(status).began,
                    has_finished,
                }));
            }
        }
        Ok(None)
    }

    /// Returns the start of the run since which the job has been unfinished.
    pub fn unfinished_since(&self) -> Option<f64> {
        // The jobs of version 0.2 have not recorded it.
        let first_start = || self.times().map(|time| time.start).min_by(f64::total_cmp);
        self.began.or_else(first_start).filter(|_| !self.has_finished)
    }

    /// Returns whether a line with these first inputs is that of the job.
    pub fn is_continued_by(&self, line: &Preview, demand: Demand) -> bool {
        let values: HashSet<_> = line.rows.iter().flatten().map(|value| hash(value)).collect();
        let is_in_line =
            |task: &Task| task.decode().iter().flatten().all(|it| values.contains(&hash(&it.0)));
        let mut demanded = self.tasks.iter().filter(|task| demand.includes(task));
        self.tasks.iter().any(is_in_line) && (!line.is_whole || demanded.all(is_in_line))
    }

    /// Returns whether the job has finished, and an input names a file that was edited after its
    /// task had succeeded. It blocks.
    pub fn is_outdated(&self) -> bool {
        let is_edited = |task: &Task| {
            let Some(time) = task.time.as_ref().filter(|_| task.is_done) else { return false };
            let input = task.decode();
            let found = input.iter().flatten().filter_map(|value| value.as_path().metadata().ok());
            let mut files = found.filter(Metadata::is_file);
            files.any(|file| file.mtime() as f64 + file.mtime_nsec() as f64 / 1e9 > time.end)
        };
        self.has_finished && self.tasks.iter().any(is_edited)
    }

    fn times(&self) -> impl Iterator<Item = &Range<f64>> {
        self.tasks.iter().flat_map(|task| &task.time)
    }
}

impl Task {
    fn decode(&self) -> Input {
        serde_json::from_slice(&self.input).expect("it was encoded here")
    }
}

impl Found {
    async fn read(&mut self, job: &CommandJob) -> Result<(), Error> {
        // The results come last, because tasks move there.
        job.for_each_unfinished(|index, input| self.add(index, &input, false, None)).await?;

        let mut results = job.results_so_far();
        while let Some(task) = results.try_next().await? {
            let time = task.output.map(|it| it.start..it.start + it.seconds);
            // A task can fail before its command starts.
            let time = time.filter(|it| it.start > 0.0);
            self.add(task.index, &task.input, task.failure.is_none(), time);
        }
        Ok(())
    }

    fn add(&mut self, index: u64, input: &Input, is_done: bool, time: Option<Range<f64>>) {
        if self.bytes > BYTES_MAX {
            return;
        }
        let task = Task { input: encode(input).into(), is_done, time };
        let bytes = task.input.len() + TASK_BYTES;
        if self.tasks.insert(index, task).is_none() {
            self.bytes += bytes;
            self.values.extend(input.iter().flatten().map(|value| hash(&value.0)));
            self.value_count += input.iter().flatten().count() as u64;
        }
    }

    /// Returns whether it has at least `count` tasks, and no gap.
    fn has_first(&self, count: u64) -> bool {
        let end = self.tasks.last_key_value().map_or(0, |(index, _)| index.saturating_add(1));
        end == self.tasks.len() as u64 && end >= count
    }
}

fn encode(input: &Input) -> Vec<u8> {
    serde_json::to_vec(input).expect("it has no map")
}

fn hash(value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
