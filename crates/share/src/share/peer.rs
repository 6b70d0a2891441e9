//! The handle of a peer that runs in the background.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::sync::Mutex;
use althing_macros::compile_once;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::stream::Sender;

/// How long a peer must be unneeded before it leaves. Others change their neighbours meanwhile.
const UNNEEDED_TIME_BEFORE_LEAVING: Duration = Duration::from_millis(500);

/// This process's part in a share. Dropping it stops the peer.
#[derive(Debug)]
#[must_use = "dropping a peer stops it"]
pub struct Peer {
    report: Arc<SharedProgress>,
    task: JoinHandle<()>,
}

/// A whole copy on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Complete {
    /// The file or folder.
    pub path: PathBuf,
    /// Names the content: the SHA-256 of the list of files and pieces, in hexadecimal.
    pub digest: String,
    /// The number of regular files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Whether the source has said that its files have changed since it has shared this version.
    pub is_outdated: bool,
}

/// What a peer has done so far. Sizes are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// What it does now.
    pub phase: Phase,
    /// The part of `total` that is checked or stored.
    pub bytes: u64,
    /// The size of the share, once it is known.
    pub total: u64,
    /// What it has got from other peers.
    pub received: u64,
    /// What it has sent to them.
    pub sent: u64,
    /// The number of other peers.
    pub peers: usize,
    /// The number of those that have no whole copy yet.
    pub fetching: usize,
    /// Where they reach this peer.
    pub address: Option<String>,
}

/// What a peer does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// It looks for a peer that has the share.
    #[default]
    Waiting,
    /// It computes the digests of files on this machine.
    Checking,
    /// It receives pieces.
    Fetching,
    /// It has a whole copy.
    Serving,
}

/// What the background task tells its handle.
#[derive(Debug, Default)]
pub(super) struct SharedProgress {
    pub(super) progress: Mutex<Progress>,
    /// Whether a peer pulls from this one, or may have to because no source is left.
    pub(super) is_needed: Mutex<bool>,
    pub(super) complete: watch::Sender<Option<Complete>>,
    pub(super) error: watch::Sender<Option<Error>>,
    pub(super) sender: OnceLock<Sender>,
}

impl Peer {
    pub(super) fn spawn<F>(run: impl FnOnce(Arc<SharedProgress>) -> F) -> Self
    where
        F: Future<Output = Result<Infallible, Error>> + Send + 'static,
    {
        let report = Arc::<SharedProgress>::default();
        let run = run(report.clone());
        let error = report.error.clone();
        let task = althing_spawn::task(async move { drop(error.send_replace(run.await.err())) });
        Self { report, task }
    }

    /// Returns what the peer has done so far.
    pub fn progress(&self) -> Progress {
        self.report.progress.lock().clone()
    }

    /// Waits until this machine has a whole copy. A source is then listed, and ready to serve.
    ///
    /// # Errors
    /// A file cannot be read or written, the folder has other content under that name, no peer
    /// sends a missing piece, or the engine fails before the transfer starts.
    #[compile_once]
    pub async fn complete(&self) -> Result<Complete, Error> {
        tokio::select! {
            biased;
            complete = wait_for_value(&self.report.complete) => Ok(complete),
            error = self.failed() => Err(error),
        }
    }

    /// Waits until the peer has stopped by itself, for example because its files have changed.
    pub async fn failed(&self) -> Error {
        wait_for_value(&self.report.error).await
    }

    /// Returns the content of a source that has read its files, to send it through a stream.
    #[doc(hidden)]
    pub fn sender(&self) -> Option<Sender> {
        self.report.sender.get().cloned()
    }

    /// Waits until the other peers can do without this one.
    #[compile_once]
    pub async fn unneeded(&self) {
        let mut needed_at = Instant::now();
        while needed_at.elapsed() < UNNEEDED_TIME_BEFORE_LEAVING && !self.task.is_finished() {
            sleep(UNNEEDED_TIME_BEFORE_LEAVING / 10).await;
            if *self.report.is_needed.lock() {
                needed_at = Instant::now();
            }
        }
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SharedProgress {
    pub(super) fn begin_phase(&self, phase: Phase, bytes: u64, total: u64) {
        let mut progress = self.progress.lock();
        (progress.phase, progress.bytes, progress.total) = (phase, bytes, total);
    }
}

async fn wait_for_value<T: Clone>(value: &watch::Sender<Option<T>>) -> T {
    let found =
        value.subscribe().wait_for(Option::is_some).await.ok().and_then(|value| value.clone());
    found.expect("the sender outlives this call")
}
