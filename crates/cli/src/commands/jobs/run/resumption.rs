//! Decides where the output of a job of blocks goes on, when a run continues it.

use std::sync::Arc;

use althing::jobs::{Phase, Status};
use althing_command_jobs::inputs::Inputs;
use althing_command_jobs::origin::{Earlier, OutputFile};
use althing_command_jobs::stored::{Description, Parameters, Printed};
use tokio::task::block_in_place;

use super::REPLACE_HINT;
use super::identity::Identity;
use super::progress::count_text;
use crate::commands::jobs::show::counts_text;
use crate::failure::Failure;
use crate::output::{Format, eprint_line, note};

pub(super) struct Resumption {
    /// `None` unless the run prints the plain output of blocks to a file.
    pub(super) file: Option<Arc<OutputFile>>,
    /// Whether a new job takes the place of the stored one, and skips the blocks that the file has.
    /// The others must run again, because their output has gone with the earlier run.
    pub(super) renews_job: bool,
    /// Whether the output of this run comes after other data in a file.
    follows_data: bool,
    format: Format,
}

impl Resumption {
    pub(super) fn new(prints_plain_blocks: bool, format: Format) -> Self {
        let file = prints_plain_blocks.then(OutputFile::open).flatten().map(Arc::new);
        Self {
            file,
            renews_job: false,
            follows_data: OutputFile::appends_to_nonempty_file(),
            format,
        }
    }

    /// Returns what still counts of the `earlier` runs of the job `found`.
    pub(super) fn resume(
        &mut self,
        found: &Status,
        earlier: Earlier,
        identity: &mut Identity,
        description: &Description,
    ) -> Result<Earlier, Failure> {
        // `existing::prepare` names the difference.
        let stored = Description::of(found).unwrap_or_default();
        if stored.checksum("") != description.checksum("") {
            return Ok(earlier);
        }

        if self.find_output(found, &earlier)? {
            self.renews_job = earlier.lacks_output;
            let printed_tasks = self.printed().unwrap_or_default().tasks;
            return Ok(if self.renews_job { Earlier::skipping(printed_tasks) } else { earlier });
        }

        if !identity.prefers_new_job {
            self.announce_repetition(found, earlier.lacks_output, identity)?;
        }
        identity.replaces = identity.prefers_new_job || earlier.lacks_output;
        Ok(if identity.replaces { Earlier::default() } else { earlier })
    }

    /// Fails if the run would print after the unfinished output of another.
    pub(super) fn require_clean_end(&self) -> Result<(), Failure> {
        let is_foreign =
            |file: &&Arc<OutputFile>| !file.printed().is_continued && file.is_marked_unfinished();
        match self.file.as_ref().filter(is_foreign) {
            Some(_) => Err(unfinished_output().cause("this line does not continue that run")),
            None => Ok(()),
        }
    }

    pub(super) fn printed(&self) -> Option<Printed> {
        self.file.as_ref().map(|file| *file.printed())
    }

    /// Lets `blocks` fail unless they begin with those that the file has the output of.
    pub(super) fn check(&self, blocks: Inputs) -> Inputs {
        self.file.iter().fold(blocks, |blocks, file| file.check_inputs(blocks))
    }

    /// Says that the reader of this run gets all output from its start, or refuses that.
    fn announce_repetition(
        &self,
        found: &Status,
        lacks_output: bool,
        identity: &Identity,
    ) -> Result<(), Failure> {
        self.require_clean_end()?;
        let has_finished = found.phase == Phase::Finished;
        if !lacks_output {
            if self.follows_data && found.done > 0 && !has_finished {
                eprint_line(
                    "warning: the earlier results are appended again; > FILE has each once",
                );
            }
            return Ok(());
        }

        let cause = format!("the output of `{}` was too large to keep", found.name);
        if identity.is_named() && has_finished {
            let message = format!("the job `{}` exists ({})", found.name, counts_text(found));
            return Err(Failure::usage(message).cause(cause).hint(REPLACE_HINT));
        }
        if self.follows_data {
            return Err(unfinished_output().cause(format!("{cause}, and cannot be found there")));
        }
        eprint_line(format!("warning: {cause}, so all blocks run again"));
        Ok(())
    }

    /// Returns whether the file has output of the job.
    fn find_output(&mut self, found: &Status, earlier: &Earlier) -> Result<bool, Failure> {
        let file = self.file.as_mut().and_then(Arc::get_mut);
        let Some((file, printed)) = file.zip(Parameters::of(found).printed) else {
            return Ok(false);
        };

        block_in_place(|| file.find(printed, earlier))?;

        let Printed { is_continued, tasks, .. } = *file.printed();
        if is_continued {
            let blocks = count_text(tasks, "block");
            note(self.format, &format!("the output file has {blocks} already; the rest follows"));
        }
        Ok(is_continued)
    }
}

fn unfinished_output() -> Failure {
    Failure::usage("the output would be appended to that of an interrupted run")
        .hint("start over with > FILE, or append all the same with `| cat >> FILE`")
}
