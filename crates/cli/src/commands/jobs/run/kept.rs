//! Names the files that tasks have made, and that have stayed on their machines.

use std::collections::BTreeMap;
use std::path::PathBuf;

use althing_command_jobs::stored::Output;

use super::progress::count_text;
use crate::output::{eprint_line, printable};

/// The number of machines that are named.
const MACHINES_MAX: usize = 10;

#[derive(Default)]
pub(super) struct KeptFiles {
    count: u64,
    /// One file of each machine.
    examples: BTreeMap<String, PathBuf>,
}

impl KeptFiles {
    pub(super) fn add(&mut self, output: &Output) {
        let Some(kept) = &output.kept else { return };
        self.count += kept.count as u64;
        if self.examples.len() < MACHINES_MAX {
            let path = || kept.folder.as_path().join(kept.example.as_path());
            self.examples.entry(output.machine.clone()).or_insert_with(path);
        }
    }

    /// Warns also under `--quiet`, because a temporary folder does not last.
    pub(super) fn warn(&self) {
        if self.count == 0 {
            return;
        }
        let files = count_text(self.count, "file");
        let examples = self.examples.iter().map(|(machine, path)| {
            format!("\n  {}", printable(format!("{machine}:{}", path.display()).as_bytes()))
        });
        eprint_line(format!(
            "warning: the tasks have made {files} that did not return, and that their machines \
             keep, such as{}\n--return PATTERN or --return-rest FOLDER brings such files here, \
             and --discard-rest removes them",
            String::from_iter(examples)
        ));
    }
}
