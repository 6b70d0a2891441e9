//! The options of `althing run` that bring files to each task and back.

use std::path::{Path, PathBuf};

use althing_command_jobs::stored::{Description, Files, RestPolicy, Text};
use clap::{ArgGroup, Args};

use crate::output::{shell_quote, warn};

#[derive(Args, Debug)]
#[command(next_help_heading = "Files")]
#[command(group = ArgGroup::new("travels").multiple(true).conflicts_with("detach").args(
    ["transfer", "transferfile", "returns", "trc", "basefile", "return_rest"]
))]
pub(super) struct FileArguments {
    /// Short for --transfer --return PATH --cleanup
    #[arg(long, value_name = "PATH", conflicts_with = "splits")]
    trc: Vec<PathBuf>,
    /// Run each task in a folder of its own, with a copy of the file or folder that its input names
    #[arg(long, conflicts_with = "splits")]
    transfer: bool,
    /// Like --transfer, for this path; it can have replacement strings, and be repeated
    #[arg(long, aliases = ["tf", "transfer-file"], value_name = "PATH")]
    transferfile: Vec<PathBuf>,
    /// Bring this path back from each task, as in {.}.out or '{.}.*'; the task fails without it
    #[arg(long = "return", value_name = "PATH")]
    returns: Vec<PathBuf>,
    /// Bring all else that a task makes to FOLDER/NUMBER, also if it fails
    #[arg(long, value_name = "FOLDER")]
    return_rest: Option<PathBuf>,
    /// With --cleanup or --trc, also remove what a task has made and not returned
    #[arg(long, conflicts_with = "return_rest")]
    discard_rest: bool,
    /// Give this path to all tasks; it travels once to each machine
    #[arg(long, aliases = ["bf", "base-file"], value_name = "PATH")]
    basefile: Vec<PathBuf>,
    /// Remove the folder of each task after it, except what the task has made and not returned
    #[arg(long)]
    cleanup: bool,
    /// Where each machine keeps the folders and the output of running tasks [default: its TMPDIR]
    #[arg(long, value_name = "FOLDER")]
    pub(super) tmpdir: Option<PathBuf>,
}

impl FileArguments {
    /// Adds the paths to `description`. With `is_sent`, the tasks get further files.
    pub(super) fn describe(&self, description: &mut Description, is_sent: bool) {
        let texts = |paths: &[PathBuf]| Vec::from_iter(paths.iter().map(Text::of_path));
        let mut files = Files {
            transfers: texts(&self.transferfile),
            returns: self.returned().map(Text::of_path).collect(),
            common: texts(&self.basefile),
        };
        // As in GNU parallel, --transferfile takes the place of the input.
        if files.transfers.is_empty() && (self.transfer || !self.trc.is_empty()) {
            files
                .transfers
                .push(Text::of_path(description.syntax.replace.as_deref().unwrap_or("{}")));
        }
        if files == Files::default() && self.return_rest.is_none() {
            return;
        }
        if let Some(path) = files.left_behind(&description.command).filter(|_| !is_sent) {
            let path = shell_quote(&path.to_string_lossy());
            warn(&format!(
                "each task gets only its own files; if it needs {path}, pass --basefile {path}"
            ));
        }
        let has_star = |path: &Text| path.0.contains(&b'*') && !path.0.contains(&b'=');
        if files.transfers.iter().any(has_star) {
            warn("a `*` is a wildcard only in --return; transfer a folder with those files");
        }
        description.files = Some(files);
    }

    fn returned(&self) -> impl Iterator<Item = &Path> {
        self.trc.iter().chain(&self.returns).map(PathBuf::as_path)
    }

    /// Returns the paths on this machine to which files of tasks come.
    pub(super) fn destinations(&self) -> impl Iterator<Item = &Path> {
        self.returned().chain(self.return_rest.as_deref())
    }

    pub(super) fn rest_policy(&self) -> RestPolicy {
        match &self.return_rest {
            Some(folder) => RestPolicy::Return(Text::of_path(folder)),
            None if self.discard_rest => RestPolicy::Discard,
            None => RestPolicy::Keep,
        }
    }

    pub(super) const fn can_bring_program(&self) -> bool {
        !self.basefile.is_empty() || !self.transferfile.is_empty()
    }

    pub(super) const fn cleans_up(&self) -> bool {
        self.cleanup || !self.trc.is_empty()
    }

    /// Says where the folders of a job's tasks stay, if they do.
    pub(super) fn kept_note(&self, job: &str) -> Option<String> {
        let folder = self.tmpdir.clone().unwrap_or_else(|| "TMPDIR".into());
        let folder = folder.display();
        let text = format!(
            "the tasks' folders stay in {folder}/althing-job-{job}.* on each machine; --cleanup \
             removes them"
        );
        (!self.cleans_up()).then_some(text)
    }
}
