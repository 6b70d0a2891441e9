//! The submitter's data: the files and blocks that its tasks get, and the files that they return.
//!
//! None of it passes through the engine, which stores only the names.

mod blocks;
mod compression;
mod cutter;
mod paths;
mod printed;
mod returns;
mod stamp;
mod transit;
mod window;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_process::blocking;
use futures_util::TryStreamExt as _;
use tokio::sync::{OnceCell, watch};

pub use self::blocks::{BlockSize, Blocks, Splitting};
pub use self::cutter::Records;
use self::paths::PathRules;
pub use self::printed::OutputFile;
use self::printed::{OutputByTask, TaskOutput};
pub(crate) use self::returns::Attempt;
use self::returns::ReturnedFiles;
pub(crate) use self::stamp::FileVersions;
pub use self::transit::OutputBypass;
pub(crate) use self::transit::StreamId;
use crate::Invalid;
use crate::history::StaleTask;
use crate::host::BlockStream;
use crate::indices::Indices;
use crate::inputs::Inputs;
use crate::link::tree::is_staging;
use crate::pattern::Pattern;
use crate::protocol::{AttemptError, JobPlan, RunOrder};
use crate::sent::base::BaseFile;
use crate::sent::message_with_cause;
use crate::stored::{CommandJob, Description, FinishedCommand, Output, Parameters, Text};
use crate::template::Row;

pub struct Origin {
    rules: PathRules,
    pub(crate) returns: ReturnedFiles,
    pub transit: OutputBypass,
    blocks: Option<Arc<Blocks>>,
    bases: OnceCell<Vec<BaseFile>>,
    failure: watch::Sender<Option<String>>,
}

/// What earlier runs of a job have done.
#[derive(Default)]
pub struct Earlier {
    /// The tasks that need their blocks no more.
    finished: HashSet<u64>,
    /// The paths that exist only because tasks have returned them.
    created: HashSet<Vec<u8>>,
    /// The tasks whose transferred files have changed since.
    pub changed: Vec<StaleTask>,
    /// Those that could run again, and whose returned files are gone.
    pub missing: Vec<StaleTask>,
    /// Whether a finished task has output that went only to the printer.
    pub lacks_output: bool,
    parts: OutputByTask,
}

impl Earlier {
    /// Returns the state of a job whose first `tasks` count as finished, and need no blocks.
    pub fn skipping(tasks: u64) -> Self {
        Self { finished: (0..tasks).collect(), ..Self::default() }
    }
}

/// How the files of a task that is done differ from what it has left.
enum Change {
    Transfers(Vec<Text>),
    Gone(Text),
}

impl Origin {
    /// Fails if a path of `description` cannot travel.
    pub fn new(
        name: &str,
        description: &Description,
        blocks: Option<Blocks>,
    ) -> Result<Arc<Self>, Invalid> {
        Ok(Arc::new(Self {
            rules: PathRules::new(description)?,
            returns: ReturnedFiles::new(name),
            transit: OutputBypass::default(),
            blocks: blocks.map(Arc::new),
            bases: OnceCell::new(),
            failure: watch::Sender::new(None),
        }))
    }

    /// Reads the results of the job that this run continues.
    #[compile_once]
    pub async fn recall(
        self: &Arc<Self>,
        job: &CommandJob,
        retries_failed: bool,
    ) -> Result<Earlier, Error> {
        let mut earlier = Earlier::default();
        let Some(status) = job.status().await? else { return Ok(earlier) };
        let Parameters { block_bytes, retired, .. } = Parameters::of(&status);
        if let Some((blocks, bytes @ 1..)) = self.blocks.as_ref().zip(block_bytes) {
            blocks.share.get_or_init(|| bytes);
        }

        let mut changed = Vec::new();
        let mut results = job.results_so_far();
        while let Some(task) = results.try_next().await? {
            if self.blocks.is_some() && !(retries_failed && task.failure.is_some()) {
                earlier.finished.insert(task.index);
                earlier.lacks_output |=
                    task.output.as_ref().is_some_and(Output::has_unstored_stream);
            }
            if self.blocks.is_some() {
                earlier.parts.insert(task.index, TaskOutput::of(&task, self.rules.has_returns()));
            }

            let paths = self.paths_returned_by(&task);
            self.returns.record_earlier_files(task.index, &paths, retired.contains(task.index));
            let positions = task.output.iter().flat_map(|output| &output.new_paths);
            earlier.created.extend(positions.filter_map(|at| Some(paths.get(*at)?.0.clone())));
            if retired.contains(task.index) {
                continue;
            }

            let stale = |path| StaleTask { index: task.index, path };
            match self.find_change(status.id, &task).await {
                Some(Change::Transfers(paths)) => changed.push((task.index, paths)),
                Some(Change::Gone(path)) => earlier.missing.push(stale(path)),
                None => {}
            }
        }

        // A folder does not count as changed if one task gets it and another returns files into it.
        changed.retain(|(index, paths)| {
            !paths.iter().any(|path| self.returns.others_return_into(path.as_path(), *index))
        });
        let stale =
            |(index, mut paths): (u64, Vec<Text>)| Some(StaleTask { index, path: paths.pop()? });
        earlier.changed = changed.into_iter().filter_map(stale).collect();
        Ok(earlier)
    }

    /// Lets other tasks return the files of these.
    pub fn release_returned_paths(&self, indices: &Indices) {
        self.returns.forget_tasks(indices);
    }

    /// Returns the test for a row of inputs that the job itself has made. When the same line
    /// continues a job, `in/*` finds the returned files too.
    pub fn own_output_filter(
        self: &Arc<Self>,
        earlier: Earlier,
    ) -> impl Fn(&Row) -> bool + Send + use<> {
        let origin = self.clone();
        let is_product = move |value: &Vec<u8>| {
            let Ok(path) = origin.rules.normalize(value) else { return false };
            let path = path.as_path();
            path.iter().any(is_staging)
                || path
                    .ancestors()
                    .any(|folder| earlier.created.contains(folder.as_os_str().as_encoded_bytes()))
        };
        let has_returns = self.rules.has_returns();
        move |row| has_returns && row.iter().any(&is_product)
    }

    /// Starts to cut the blocks, if the job has any. Without `earlier`, no task will read them.
    pub fn cut_blocks(&self, earlier: Option<Earlier>) -> Option<Inputs> {
        Some(self.blocks.clone()?.start_cutting(earlier.map(|earlier| earlier.finished)))
    }

    pub fn block_bytes(&self) -> Option<u64> {
        match self.blocks.as_ref()?.block_limit() {
            cutter::BlockLimit::Bytes(bytes) => Some(bytes),
            cutter::BlockLimit::Records(_) => None,
        }
    }

    /// Says whether the inputs are being compared with those of an existing job. No task runs
    /// meanwhile, so reading must not wait for one.
    pub fn set_comparing(&self, is_comparing: bool) {
        self.blocks.iter().for_each(|blocks| blocks.window.set_unlimited(is_comparing));
    }

    /// [Settles](Self::settle) each task that finishes in this run, until the job has stopped.
    #[compile_once]
    pub async fn settle_all(self: &Arc<Self>, job: &CommandJob, id: u32) -> Result<(), Error> {
        if !self.rules.has_returns()
            && !self.blocks.as_ref().is_some_and(|blocks| blocks.is_stream())
        {
            return Ok(());
        }

        let mut results = job.results();
        while let Some(task) = results.try_next().await? {
            // The line can lack the input of an earlier task, whose files then do not matter.
            if !self.returns.is_from_earlier_run(task.index) {
                self.settle(id, &task).await?;
            }
        }
        Ok(())
    }

    /// Tidies up after all results are settled. Fails if a returned file is missing.
    #[compile_once]
    pub async fn finish(self: &Arc<Self>) -> Result<(), Error> {
        let origin = self.clone();
        blocking(move || origin.returns.clean_up_and_verify()).await
    }

    /// Puts the returned files of a task in their places, and frees its block. It can be repeated.
    pub async fn settle(self: &Arc<Self>, id: u32, task: &FinishedCommand) -> Result<(), Error> {
        self.blocks.iter().for_each(|blocks| blocks.window.free_block(task.index));
        let paths = self.paths_returned_by(task);
        let Some(output) = task.output.as_ref().filter(|_| !paths.is_empty()) else {
            return Ok(());
        };

        let attempt = Attempt { job: id, index: task.index, token: output.token };
        let origin = self.clone();
        blocking(move || origin.returns.publish(attempt, &paths)).await
    }

    /// Resolves when this machine cannot go on with the job.
    pub async fn failed(&self) -> Error {
        let mut failure = self.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        Error::new(ErrorKind::Aborted, reason.unwrap_or_default()).with_hint(CONTINUE_HINT)
    }

    /// Removes what waits in the temporary folder.
    pub fn close(&self) {
        self.blocks.iter().for_each(|blocks| blocks.window.close());
        self.returns.remove_empty_folders();
    }

    pub(crate) fn fail(&self, reason: &str) {
        self.failure.send_modify(|first| _ = first.get_or_insert_with(|| reason.to_owned()));
    }

    /// Reads the paths of `--basefile` for the first host, so that all get the same version.
    pub(crate) async fn base_files(&self, plan: &JobPlan) -> Result<&[BaseFile], String> {
        let Some(files) = plan.description.files.clone() else { return Ok(&[]) };
        let read = async move {
            let mut bases = Vec::new();
            for path in &files.common {
                let read =
                    BaseFile::read(plan.description.folder.as_path().join(path.as_path())).await;
                bases.push(
                    read.map_err(|error| format!("--basefile: {}", message_with_cause(&error)))?,
                );
            }

            if Some(blocking(move || files.common_stamp()).await) == plan.parameters.common_stamp {
                Ok(bases)
            } else {
                Err("a --basefile has changed during the run".to_owned())
            }
        };
        self.bases.get_or_try_init(|| read).await.map(Vec::as_slice)
    }

    /// Keeps blocks ready for this many more slots, until the result is dropped.
    pub(crate) fn read_ahead_for(&self, slots: u32) -> impl Send + '_ {
        let add = |slots: i64| self.blocks.iter().for_each(|blocks| blocks.window.add_slots(slots));
        add(slots.into());
        scopeguard::guard(-i64::from(slots), add)
    }

    /// Adds its paths to an order, and returns its block.
    pub(crate) fn add_paths_and_block(
        &self,
        order: &mut RunOrder,
    ) -> Result<Option<BlockStream<'static>>, AttemptError> {
        let feed = self
            .blocks
            .as_ref()
            .map(|blocks| blocks.stream_block(order.index, &order.input))
            .transpose()?;
        let paths = self.rules.plan_transfers(&mut order.input, order.index);
        let [transfers, returns] =
            paths.map_err(|invalid| AttemptError::OfTask(invalid.to_line()))?;

        order.transfers = transfers;
        (order.returns, order.patterns) = Pattern::split_plain_from_patterns(returns);
        Ok(feed)
    }

    async fn find_change(self: &Arc<Self>, job: u32, task: &FinishedCommand) -> Option<Change> {
        let output = task.output.as_ref().filter(|_| task.failure.is_none())?;
        let [transfers, _] = self.rules.plan_transfers(&mut task.input.clone(), task.index).ok()?;
        let returns = self.paths_returned_by(task);
        let attempt = Attempt { job, index: task.index, token: output.token };
        if transfers.is_empty() && returns.is_empty() {
            return None;
        }

        let origin = self.clone();
        let then = output.transfers_stamp;
        let new_paths = output.new_paths.clone();
        let compare = move || {
            // An input that is gone is no change: people delete what they have converted, to make
            // room.
            if !transfers.iter().all(|path| path.as_path().exists()) {
                return None;
            }
            let places = origin.returns.staging_paths(attempt, &returns);
            let is_gone =
                |(path, place): &(&Text, &PathBuf)| !place.exists() && !path.as_path().exists();
            if let Some((path, _)) = returns.iter().zip(&places).find(is_gone) {
                return Some(Change::Gone(path.clone()));
            }

            let now =
                FileVersions::read(&transfers).stamp_after_returns(&returns, &places, &new_paths);
            (now != Ok(then?)).then_some(Change::Transfers(transfers))
        };
        blocking(compare).await
    }

    /// Returns the plain paths, and then the matches of the patterns.
    fn paths_returned_by(&self, task: &FinishedCommand) -> Vec<Text> {
        if task.failure.is_some() || !self.rules.has_returns() {
            return Vec::new();
        }
        let [_, returns] =
            self.rules.plan_transfers(&mut task.input.clone(), task.index).unwrap_or_default();
        let (mut paths, _) = Pattern::split_plain_from_patterns(returns);
        paths.extend(task.output.iter().flat_map(|output| output.matches.clone()));
        paths
    }
}

const CONTINUE_HINT: &str = "remove the cause, and repeat the command: finished tasks are kept";
