//! Decides which results of earlier runs no longer count, because their files have changed.

use althing_command_jobs::history::StaleTask;
use althing_command_jobs::indices::Indices;

use super::progress::count_text;
use crate::output::{Format, note, printable_truncated, warn};

#[derive(Default)]
pub(super) struct Staleness {
    /// All tasks whose inputs count as new, also those of earlier runs.
    pub(super) retired: Indices,
    /// Those that this run adds.
    renewed: Vec<StaleTask>,
    /// The results of changed files that stay.
    pub(super) kept: Vec<StaleTask>,
    /// The results that are older than a file which an interrupted command may have written.
    pub(super) doubtful: Vec<StaleTask>,
}

impl Staleness {
    pub(super) fn new(retired: Indices) -> Self {
        Self { retired, ..Self::default() }
    }

    /// Retires the tasks whose returned files are `missing`, and those of changed files. It retires
    /// none if the job cannot record them all.
    pub(super) fn renew(&mut self, missing: Vec<StaleTask>, keeps_changed: bool) {
        let changed = if keeps_changed { &[][..] } else { &self.kept };
        let indices = missing.iter().chain(changed).map(|task| task.index);
        let Some(retired) = self.retired.try_union(indices) else { return };

        self.retired = retired;
        self.renewed = missing;
        if !keeps_changed {
            self.renewed.append(&mut self.kept);
        }
    }

    pub(super) fn announce(&self, format: Format) {
        if let Some(first) = self.doubtful.first() {
            let results = count_text(self.doubtful.len() as u64, "result");
            let path = printable_truncated(&first.path.0, 80);
            warn(&format!(
                "{path} has changed since the earlier run's {results}; if you have edited it, \
                 --replace runs all again"
            ));
        }

        let Some(first) = self.renewed.first() else { return };
        let tasks = count_text(self.renewed.len() as u64, "task");
        let path = printable_truncated(&first.path.0, 80);
        note(
            format,
            &format!("running {tasks} again for a changed or missing file, such as {path}"),
        );
    }
}
