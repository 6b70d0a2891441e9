//! The submitter's side of `--send`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing::Althing;
use althing::share::Peer;
use futures_util::future::select_all;

use super::{FileArguments, prefix};
use crate::commands::jobs::stored::{CommandJob, Description, Sent, Text};
use crate::failure::Failure;
use crate::output::{Format, format_size, note};
use crate::peer::{note_if_local, with_progress};

/// Each takes a port, and a part of the name of the copy.
const PATHS_MAX: usize = 8;
/// What a file takes on a disk beyond its size, at most.
const BLOCK_BYTES: u64 = 4096;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The sources of a job's files. They serve until this is dropped.
pub(crate) struct Offer(Vec<Peer>);

impl Offer {
    /// Reads the paths, and adds them to the `description`.
    pub(in crate::commands::jobs) async fn new(
        (althing, job): (&Althing, &str),
        arguments: &FileArguments,
        paths: &[PathBuf],
        description: &mut Description,
        format: Format,
    ) -> Result<Self, Failure> {
        if paths.len() > PATHS_MAX || paths.len() > 1 && arguments.address.has_fixed_port() {
            return Err(Failure::usage("--send takes 8 paths, or one if the port is fixed")
                .hint("put them into one folder, and send that"));
        }
        let mut peers = Vec::new();
        for path in paths {
            let peer = arguments.address.share(althing, &prefix(job)).versioned().serve(path);
            let found = with_progress(&peer, job, format, peer.complete()).await?;
            let name = path.file_name().or_else(|| found.path.file_name()).unwrap_or_default();
            if description.sent.iter().any(|it| it.name.0 == name.as_bytes()) {
                return Err(Failure::usage(format!("two paths of --send are named {name:?}")));
            }
            description.sent.push(Sent {
                name: Text(name.as_bytes().into()),
                is_folder: found.path.is_dir(),
                bytes: found.bytes + found.files * BLOCK_BYTES,
                digest: found.digest,
            });
            note(format, &format!("sending {path:?} ({})", format_size(found.bytes)));
            peers.push(peer);
        }
        Ok(Self(peers))
    }

    pub(crate) fn note_if_local(&self, format: Format) {
        self.0.first().inspect(|peer| note_if_local(peer, format));
    }

    /// Waits until a source has stopped, as when its files have changed.
    pub(crate) async fn failed(&self) -> Failure {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.0.iter().map(|peer| Box::pin(peer.failed()))).await.0.into()
    }

    /// Waits until the job no longer depends on this process. `work` is the command of a worker.
    pub(in crate::commands::jobs) async fn hand_over(
        &self,
        job: &CommandJob,
        work: &str,
        format: Format,
    ) -> Result<(), Failure> {
        let is_copied =
            |peer: &Peer| Some(peer.progress()).is_some_and(|it| it.peers > it.fetching);
        let mut text = Some(format!("waiting until a worker has the files; {work} starts one"));
        while !self.0.iter().all(is_copied)
            && job.status().await?.is_some_and(|it| !it.phase.has_stopped())
        {
            text.take().inspect(|text| note(format, text));
            tokio::select! {
                failure = self.failed() => return Err(failure),
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
            }
        }
        Ok(())
    }
}

/// Fails if the command starts with a relative path that the copy of `paths` lacks.
pub(crate) fn require_program(first_word: &[u8], paths: &[PathBuf]) -> Result<(), Failure> {
    let word = first_word.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let is_plain = word.iter().all(|it| it.is_ascii_alphanumeric() || b"./_-+".contains(it));
    let program = Path::new(OsStr::from_bytes(word));
    if paths.is_empty() || !is_plain || !word.contains(&b'/') || program.is_absolute() {
        return Ok(());
    }
    let inside = program.strip_prefix(".").unwrap_or(program);
    let (is_sent, hint) = match paths {
        [folder] if folder.is_dir() => (
            folder.join(inside).exists(),
            format!("the tasks run inside a copy of {folder:?}; write paths from there"),
        ),
        _ => {
            let has = |path: &PathBuf| path.file_name().is_none_or(|name| inside.starts_with(name));
            (paths.iter().any(has), "add it with a further --send".to_owned())
        }
    };
    let absent = || Failure::usage(format!("{program:?} is not among the sent files")).hint(hint);
    is_sent.then_some(()).ok_or_else(absent)
}
