//! The thread that saves, loads, transfers and hashes snapshots.

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use althing_consensus::{Chunk, ChunkOutcome};
use althing_core::{Configuration, Index, LogId, NodeId};
use althing_storage::{
    Chunk as StoredChunk, RealDisk, ReceiveOutcome, SnapshotError, SnapshotStore,
};
use tokio::sync::mpsc;

use crate::runtime::application::Frozen;
use crate::runtime::driver::{Event, PanicGuard};
use crate::runtime::pace::Pace;

/// Size of a snapshot chunk in bytes. It is large because each round trip carries one chunk, but
/// small enough not to delay heartbeats.
const CHUNK_BYTES: usize = 2 << 20;

/// How long an old snapshot is kept after a peer last read from it.
const DOWNLOAD_RETENTION: Duration = Duration::from_secs(30);

/// The least time between attempts to replace a damaged snapshot, which fail on a full disk.
const DAMAGE_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The state of any application. Only the driver knows its type.
pub(crate) type AnyState = Box<dyn Any + Send>;

/// Work for the snapshot thread.
pub(crate) enum SnapshotJob {
    /// Saves the state and the configuration as of entry `id`.
    Save { id: LogId, configuration: Arc<Configuration>, snapshot: Box<dyn Frozen>, pace: Pace },
    /// Reads a chunk for a peer. The witness gets only the header.
    Load { to: NodeId, id: LogId, offset: u64, header_only: bool },
    /// Stores a chunk received from a peer.
    Store(Chunk),
    /// Builds a state from a stored snapshot.
    Restore { id: LogId, restore: Restore },
    /// Hashes the state at `index` for the corruption check of member `to`.
    Hash { index: Index, to: NodeId, snapshot: Box<dyn Frozen> },
    /// Drops a replaced state, which is too slow for the consensus thread.
    Discard(AnyState),
}

type Restore = Box<dyn FnOnce(&SnapshotStore<RealDisk>, LogId) -> Result<AnyState, String> + Send>;

/// Starts the snapshot thread. It exits when the sender is dropped.
pub(crate) fn start(
    store: SnapshotStore<RealDisk>,
    newest: Option<LogId>,
    stopping: Arc<AtomicBool>,
    events: mpsc::UnboundedSender<Event>,
) -> io::Result<(Sender<SnapshotJob>, thread::JoinHandle<()>)> {
    let (jobs, incoming): (_, Receiver<SnapshotJob>) = channel();
    let thread = thread::Builder::new().name("althing-snapshot".to_owned()).spawn(move || {
        let _panic_guard = PanicGuard { thread: "snapshot", events: events.clone() };
        let mut snapshots = SnapshotWorker {
            store,
            newest,
            last_download: None,
            sent_whole: None,
            last_damage: None,
            stopping,
        };

        for job in incoming {
            if snapshots.stopping.load(Ordering::Relaxed) {
                return;
            }
            if let Some(event) = snapshots.execute(job)
                && events.send(event).is_err()
            {
                return;
            }
        }
    })?;
    Ok((jobs, thread))
}

struct SnapshotWorker {
    store: SnapshotStore<RealDisk>,
    newest: Option<LogId>,
    /// The snapshot that a peer last read from, and the time of that read.
    last_download: Option<(LogId, Instant)>,
    /// The snapshot whose last chunk was read most recently.
    sent_whole: Option<LogId>,
    /// When the newest snapshot was last reported as damaged.
    last_damage: Option<Instant>,
    /// Set at shutdown to abandon unfinished jobs.
    stopping: Arc<AtomicBool>,
}

impl SnapshotWorker {
    fn execute(&mut self, job: SnapshotJob) -> Option<Event> {
        Some(match job {
            SnapshotJob::Save { id, configuration, snapshot, pace } => {
                let outcome = self
                    .save(id, &configuration, snapshot, pace)
                    .map_err(|error| error.to_string());
                Event::SnapshotSaved { id, outcome }
            }
            SnapshotJob::Load { to, id, offset, header_only } => {
                self.last_download = Some((id, Instant::now()));
                match self.load_chunk(id, offset, header_only) {
                    Ok(chunk) => Event::ChunkLoaded { to, chunk: Some(chunk) },
                    Err(error) => self.report_unreadable(to, id, &error),
                }
            }
            SnapshotJob::Store(Chunk { snapshot: id, offset, data, last }) => {
                let stored = self.store_chunk(id, offset, &data, last).unwrap_or_else(|error| {
                    tracing::warn!("cannot store a snapshot from a peer: {error}");
                    ChunkOutcome::Rejected
                });
                Event::ChunkStored { id, stored }
            }
            SnapshotJob::Restore { id, restore } => {
                let outcome = restore(&self.store, id);
                if outcome.is_ok() {
                    self.record_newest_and_prune(id);
                }
                Event::Restored { id, outcome }
            }
            SnapshotJob::Hash { index, to, snapshot } => {
                Event::Hashed { index, to, hash: snapshot.hash() }
            }
            SnapshotJob::Discard(state) => {
                drop(state);
                return None;
            }
        })
    }

    fn save(
        &mut self,
        id: LogId,
        configuration: &Configuration,
        snapshot: Box<dyn Frozen>,
        pace: Pace,
    ) -> io::Result<()> {
        self.remove_all_but_newest();
        let mut writer = self.store.write(id, configuration).map_err(io::Error::other)?;
        let mut pause = pace.clone().into_pauses();
        snapshot.write(&pace, &mut |block| {
            if self.stopping.load(Ordering::Relaxed) {
                return Err(io::Error::other("the node is shutting down"));
            }
            pause();
            writer.write(block).map_err(io::Error::other)
        })?;

        writer.finish().map_err(io::Error::other)?;
        self.record_newest_and_prune(id);
        Ok(())
    }

    fn load_chunk(
        &mut self,
        id: LogId,
        offset: u64,
        header_only: bool,
    ) -> Result<Chunk, SnapshotError> {
        // A peer starts again if it has found a wrong checksum.
        if offset == 0 && self.sent_whole.take() == Some(id) {
            let mut reader = self.store.read(id)?;
            while reader.next_block()?.is_some() {}
        }

        let StoredChunk { bytes, last } = if header_only {
            self.store.read_header_only(id)?
        } else {
            self.store.read_chunk(id, offset, CHUNK_BYTES)?
        };
        if last && !header_only {
            self.sent_whole = Some(id);
        }
        Ok(Chunk { snapshot: id, offset, data: bytes.into(), last })
    }

    /// Reports a snapshot that cannot be read. Only the newest counts as damaged: the transfer of
    /// an older one goes on with the newest.
    fn report_unreadable(&mut self, to: NodeId, id: LogId, error: &SnapshotError) -> Event {
        let is_reported =
            self.last_damage.is_some_and(|time| time.elapsed() < DAMAGE_REPORT_INTERVAL);
        if self.newest != Some(id) || is_reported {
            return Event::ChunkLoaded { to, chunk: None };
        }

        let why = match error {
            // Its own text asks for a rebuild of the node.
            SnapshotError::Damaged { file, why, .. } => format!("{file} is damaged: {why}"),
            error => error.to_string(),
        };
        tracing::warn!("cannot read a snapshot for {to}: {why}; saving a new one");
        self.last_damage = Some(Instant::now());
        Event::SnapshotDamaged { to }
    }

    fn store_chunk(
        &mut self,
        id: LogId,
        offset: u64,
        data: &[u8],
        last: bool,
    ) -> Result<ChunkOutcome, SnapshotError> {
        if offset == 0 {
            self.remove_all_but_newest();
        }
        Ok(match self.store.receive_chunk(id, offset, data, last)? {
            ReceiveOutcome::Accepted { .. } => ChunkOutcome::Partial,
            ReceiveOutcome::OutOfOrder { .. } => ChunkOutcome::Rejected,
            ReceiveOutcome::Complete => {
                ChunkOutcome::Complete { configuration: self.store.configuration(id)?.into() }
            }
        })
    }

    /// Records a new snapshot. Deletes all but the newest two and the one that a peer is
    /// downloading.
    fn record_newest_and_prune(&mut self, id: LogId) {
        if let Some(previous) = self.newest.replace(id) {
            self.remove_before(previous);
        }
    }

    /// Deletes the second newest snapshot before a new one is written, unless a peer is downloading
    /// it. Otherwise, a disk with room for only two could never store a newer one.
    fn remove_all_but_newest(&mut self) {
        if let Some(newest) = self.newest {
            self.remove_before(newest);
        }
    }

    fn remove_before(&self, previous: LogId) {
        let is_needed = |last_download: &(LogId, Instant)| {
            last_download.0.index < previous.index && last_download.1.elapsed() < DOWNLOAD_RETENTION
        };
        let removed = match self.last_download.filter(is_needed) {
            Some((last_download, _)) => {
                let removed = self.store.remove_older_than(last_download);
                removed.and_then(|()| self.store.remove_between(last_download, previous))
            }
            None => self.store.remove_older_than(previous),
        };
        if let Err(error) = removed {
            tracing::warn!("cannot remove old snapshots: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_core::{Ballot, ClusterId};
    use althing_storage::{Identity, Options, Store};

    use super::*;

    #[test]
    fn cleanup_keeps_the_downloaded_and_the_newest_snapshots() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let node = NodeId::new(1).expect("not zero");
        let identity = Identity { cluster: ClusterId(1), node, protocol: "raft".to_owned() };
        let disk = RealDisk::open(folder.path()).expect("the folder is unlocked");
        let store =
            Store::open(disk, identity, Options::default(), 1).expect("it is new").snapshots;
        let newest = None;
        let last_download = None;
        let stopping = Arc::default();
        let mut snapshots = SnapshotWorker {
            sent_whole: None,
            last_damage: None,
            store,
            newest,
            last_download,
            stopping,
        };
        let id = |index| LogId::new(Ballot::new(1, node), Index(index));
        for index in 1..=6 {
            let writer = snapshots
                .store
                .write(id(index), &Configuration::of([node]))
                .expect("there is room");
            writer.finish().expect("there is room");
            snapshots.record_newest_and_prune(id(index));
            if index >= 2 {
                snapshots.last_download = Some((id(2), Instant::now()));
            }
        }
        let left = |snapshots: &SnapshotWorker| {
            let is_there = |index: &u64| snapshots.store.read(id(*index)).is_ok();
            (1..=6).filter(is_there).collect::<Vec<_>>()
        };
        assert_eq!(left(&snapshots), [2, 5, 6]);
        snapshots.remove_all_but_newest();
        assert_eq!(left(&snapshots), [2, 6]);
        snapshots.last_download = None;
        snapshots.remove_all_but_newest();
        assert_eq!(left(&snapshots), [6]);
    }
}
