//! The thread that writes and syncs the write-ahead log.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use althing_core::{Index, LogId, Op, Record};
use althing_storage::{CommitMark, FRAME_SIZE_MAX, RealDisk, SpareSegment, Wal, WalWriteError};
use tokio::sync::mpsc;

use crate::runtime::driver::{Event, PanicGuard};
use crate::runtime::handle::Shared;

/// A batch of log records that the replica needs persisted.
#[derive(Debug)]
pub(crate) struct LogWrite {
    pub(crate) op: Op,
    pub(crate) records: Vec<Record>,
}

/// Starts the log thread. It exits when the sender is dropped, or after reporting an
/// [`Event::LogFailed`].
pub(crate) fn start(
    mut wal: Wal<RealDisk>,
    mark: Option<CommitMark<RealDisk>>,
    shared: Arc<Shared>,
    events: mpsc::UnboundedSender<Event>,
) -> std::io::Result<(Sender<LogWrite>, thread::JoinHandle<()>)> {
    wal.set_recycled_max(RECYCLED_SEGMENTS_MAX);
    let (writes, incoming) = channel();

    let thread = thread::Builder::new().name("althing-log".to_owned()).spawn(move || {
        let _panic_guard = PanicGuard { thread: "log", events: events.clone() };
        let mut log = LogWriter {
            wal,
            mark,
            marked: (Index::ZERO, Instant::now()),
            shared,
            spare: None,
            commits_until_retry: 0,
            commit_bytes: 0,
        };

        let result = log.run(&incoming, &events);
        log.write_commit_mark();
        let spare = log.spare.take();
        if let Err(error) = result.and_then(|()| log.wal.close()) {
            // The driver may have stopped already.
            let _ = events.send(Event::LogFailed(error.to_string()));
        }
        if let Some(spare) = spare {
            // The preallocation thread also holds the data folder's lock, which a restart needs.
            let _ = spare.join();
        }
    })?;
    Ok((writes, thread))
}

struct LogWriter {
    wal: Wal<RealDisk>,
    shared: Arc<Shared>,
    mark: Option<CommitMark<RealDisk>>,
    /// The index that the mark got last, and when.
    marked: (Index, Instant),
    /// The thread that preallocates the next segment file.
    spare: Option<thread::JoinHandle<Option<SpareSegment>>>,
    /// Number of commits left before preallocation is retried.
    commits_until_retry: u32,
    /// The moving average of the commit size.
    commit_bytes: usize,
}

/// The segments of 16 MiB that the log can fill between two snapshots.
const RECYCLED_SEGMENTS_MAX: usize = 64;

/// Zeros save each sync a metadata update. For larger commits, they cost more than they save.
const ZERO_FILL_COMMIT_BYTES_MAX: usize = 64 << 10;

/// Number of commits to wait after a failed preallocation.
const PREALLOCATION_RETRY_COMMITS: u32 = 10_000;

const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);
/// The least time between two periodic writes of the commit mark.
const COMMIT_MARK_INTERVAL: Duration = Duration::from_millis(10);
/// The interval at which an idle log checks whether the mark is behind.
const IDLE_MARK_INTERVAL: Duration = Duration::from_secs(1);

impl LogWriter {
    /// Runs group commit without a timer: writes queue up during one sync, and the next sync covers
    /// them together.
    fn run(
        &mut self,
        incoming: &Receiver<LogWrite>,
        events: &mpsc::UnboundedSender<Event>,
    ) -> Result<(), WalWriteError> {
        while let Some(LogWrite { mut op, mut records }) = self.next_write(incoming) {
            let mut bytes = estimated_size(&records);
            while bytes < FRAME_SIZE_MAX / 2 {
                match incoming.try_recv() {
                    Ok(next) => {
                        bytes += estimated_size(&next.records);
                        op = next.op;
                        records.extend(next.records);
                    }
                    Err(TryRecvError::Empty | TryRecvError::Disconnected) => break,
                }
            }

            self.commit_bytes = (self.commit_bytes * 7 + bytes) / 8;
            let started = Instant::now();
            self.wal.commit(&records)?;
            let took = started.elapsed();
            self.shared.metrics().wal_fsync.observe(took);
            self.shared.metrics().slow_syncs.observe(
                "slow fdatasync",
                "log",
                took,
                SLOW_SYNC_THRESHOLD,
            );

            if events.send(Event::Persisted(op)).is_err() {
                return Ok(());
            }
            self.purge_and_preallocate(&records)?;
        }
        Ok(())
    }

    fn next_write(&mut self, incoming: &Receiver<LogWrite>) -> Option<LogWrite> {
        let mut wait = COMMIT_MARK_INTERVAL;
        loop {
            if self.marked.1.elapsed() >= COMMIT_MARK_INTERVAL {
                self.write_commit_mark();
            }
            match incoming.recv_timeout(wait) {
                Err(RecvTimeoutError::Timeout) => wait = (wait * 2).min(IDLE_MARK_INTERVAL),
                received => return received.ok(),
            }
        }
    }

    fn write_commit_mark(&mut self) {
        let held = self.shared.published.durable_committed_index();
        if let Some(mark) = self.mark.as_mut().filter(|_| held > self.marked.0) {
            // The log's own writes report a failing disk.
            let _ = mark.write(held);
            self.marked = (held, Instant::now());
        }
    }

    /// Purges old segments and manages preallocation. This runs after a commit is reported, to keep
    /// its latency low.
    fn purge_and_preallocate(&mut self, records: &[Record]) -> Result<(), WalWriteError> {
        let begins = records.iter().filter_map(|record| match record {
            Record::Begin(id) => Some(*id),
            Record::Promise(_) | Record::Append(_) | Record::Accept(_) => None,
        });
        if let Some(begin) = begins.max_by_key(|id: &LogId| id.index) {
            self.wal.purge_before(begin)?;
        }

        if let Some(made) = self.spare.take_if(|spare| spare.is_finished()) {
            match made.join() {
                Ok(Some(spare)) => self.wal.offer_spare(spare)?,
                Ok(None) | Err(_) => self.commits_until_retry = PREALLOCATION_RETRY_COMMITS,
            }
        }

        self.commits_until_retry = self.commits_until_retry.saturating_sub(1);
        let is_useful = self.wal.wants_spare() && self.commit_bytes <= ZERO_FILL_COMMIT_BYTES_MAX;
        if is_useful && self.spare.is_none() && self.commits_until_retry == 0 {
            self.start_preallocation();
        }
        Ok(())
    }

    /// Preallocates the next segment on another thread. If that fails, the log later creates the
    /// segment itself and reports any error then.
    fn start_preallocation(&mut self) {
        let maker = self.wal.spare_maker();
        let thread = thread::Builder::new().name("althing-spare".to_owned());
        self.spare = thread.spawn(move || maker.make().ok()).ok();
    }
}

/// Estimates the encoded size of the records in bytes.
fn estimated_size(records: &[Record]) -> usize {
    records
        .iter()
        .map(|record| match record {
            Record::Append(entries) => {
                entries.iter().map(|entry| 32 + entry.payload.size()).sum::<usize>()
            }
            Record::Promise(_) | Record::Begin(_) | Record::Accept(_) => 32,
        })
        .sum()
}
