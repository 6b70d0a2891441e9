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
    format: Format,
}

impl Resumption {
    pub(super) fn new(prints_plain_blocks: bool, format: Format) -> Self {
        let file = prints_plain_blocks.then(OutputFile::open).flatten().map(Arc::new);
        Self { file, renews_job: false, format }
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

        let keeps_results = identity.is_named() && found.phase == Phase::Finished;
        let is_continued = self.find_output(found, &earlier, keeps_results)?;
        if identity.prefers_new_job && !is_continued {
            identity.replaces = true;
            return Ok(Earlier::default());
        }
        if !earlier.lacks_output {
            return Ok(earlier);
        }
        if is_continued {
            self.renews_job = true;
            return Ok(Earlier::skipping(self.printed().unwrap_or_default().tasks));
        }

        // The reader of this run needs all output, and only the commands can make it again.
        let cause = format!("the output of `{}` was too large to keep", found.name);
        if keeps_results {
            let message = format!("the job `{}` exists ({})", found.name, counts_text(found));
            return Err(Failure::usage(message).cause(cause).hint(REPLACE_HINT));
        }
        eprint_line(format!("warning: {cause}, so all blocks run again"));
        identity.replaces = true;
        Ok(Earlier::default())
    }

    pub(super) fn printed(&self) -> Option<Printed> {
        self.file.as_ref().map(|file| *file.printed())
    }

    /// Lets `blocks` fail unless they begin with those that the file has the output of.
    pub(super) fn check(&self, blocks: Inputs) -> Inputs {
        self.file.iter().fold(blocks, |blocks, file| file.check_inputs(blocks))
    }

    /// Returns whether the file has output of the job.
    fn find_output(
        &mut self,
        found: &Status,
        earlier: &Earlier,
        keeps_results: bool,
    ) -> Result<bool, Failure> {
        let file = self.file.as_mut().and_then(Arc::get_mut);
        let Some((file, printed)) = file.zip(Parameters::of(found).printed) else {
            return Ok(false);
        };

        let repeats = found.total.filter(|_| keeps_results);
        block_in_place(|| file.find(printed, earlier, repeats))?;

        let Printed { is_continued, tasks, .. } = *file.printed();
        if is_continued {
            let blocks = count_text(tasks, "block");
            note(self.format, &format!("the output file has {blocks} already; the rest follows"));
        }
        Ok(is_continued)
    }
}
