//! The simulated snapshot thread: writes, reads, receives and deletes snapshots.

use std::sync::Arc;
use std::time::Duration;

use althing_consensus::{Chunk, ChunkOutcome, Replica};
use althing_core::{Configuration, LogId, NodeId};
use althing_keyspace::Snapshot;
use althing_storage::{ReceiveOutcome, SnapshotError};

use super::{FatalError, Server};
use crate::coverage::Mark;
use crate::disk::Lane;
use crate::invariants::Invariant;
use crate::shared::{Event, Shared};

/// The longest write in a turn. It outlasts a turn that is not renewed.
const PACED_WRITE_MAX: Duration = Duration::from_secs(7);

/// A job for the snapshot thread.
pub(super) enum Job {
    Write { id: LogId, configuration: Arc<Configuration>, snapshot: Snapshot },
    Load { to: NodeId, id: LogId, offset: u64, header_only: bool },
    Store(Chunk),
    RemoveOlderThan(LogId),
}

/// The result of a job of the snapshot thread.
pub(super) enum JobResult {
    Written(LogId),
    Loaded { to: NodeId, chunk: Option<Chunk> },
    Stored { id: LogId, stored: ChunkOutcome },
    Removed,
}

impl<R: Replica> Server<R> {
    /// Starts the next job if the snapshot thread is idle.
    pub(super) fn start_next_job(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        if self.running_job.is_some() {
            return Ok(());
        }
        let Some(job) = self.jobs.pop_front() else { return Ok(()) };
        self.disk.begin_io(Lane::Snapshots);
        let is_paced = self.is_saving && matches!(job, Job::Write { .. });
        self.running_job = Some(self.do_job(shared, job)?);
        let node = self.node;
        let incarnation = self.incarnation;
        let mut done = shared.now + shared.draw_disk_latency(node, Lane::Snapshots);
        if is_paced {
            // A run must not idle through slow writes after its clients have stopped.
            let paced = done + shared.random.duration(Duration::ZERO, PACED_WRITE_MAX);
            done = paced.min(shared.faults_end_at).max(done);
        }
        shared.queue.push(done, Event::SnapshotJobDone { node, incarnation });
        Ok(())
    }

    fn do_job(&mut self, shared: &mut Shared, job: Job) -> Result<JobResult, FatalError> {
        let chunk_bytes = shared.profile.sizes.chunk_bytes;
        let mut fatal = |error: SnapshotError| match error {
            SnapshotError::Disk(error) => error.into(),
            _ if shared.is_corrupted[self.node] => FatalError::Corruption,
            error => {
                let detail = format!("{} has an invalid snapshot: {error}", self.id);
                shared.checker.report(Invariant::Recovery, detail);
                FatalError::Violation
            }
        };
        Ok(match job {
            Job::Write { id, configuration, snapshot } => {
                let mut writer = self.snapshots.write(id, &configuration).map_err(&mut fatal)?;
                snapshot.write(&mut |bytes| writer.write(bytes)).map_err(&mut fatal)?;
                writer.finish().map_err(&mut fatal)?;
                JobResult::Written(id)
            }
            Job::Load { to, id, offset, header_only } => {
                let read = match header_only {
                    true => self.snapshots.read_header_only(id),
                    false => self.snapshots.read_chunk(id, offset, chunk_bytes),
                };
                let chunk = match read {
                    Ok(chunk) => Some(Chunk {
                        snapshot: id,
                        offset,
                        data: chunk.bytes.into(),
                        last: chunk.last,
                    }),
                    Err(SnapshotError::Missing(_)) => None,
                    Err(error) => return Err(fatal(error)),
                };
                JobResult::Loaded { to, chunk }
            }
            Job::Store(Chunk { snapshot: id, offset, data, last }) => {
                let outcome = self.snapshots.receive_chunk(id, offset, &data, last);
                if let Err(SnapshotError::Rejected { .. }) = outcome
                    && shared.is_corrupted.contains(&true)
                {
                    shared.mark(Mark::SnapshotRefused);
                    return Ok(JobResult::Stored { id, stored: ChunkOutcome::Rejected });
                }
                // If no disk is corrupted, an invalid snapshot is a bug.
                let stored = match outcome.map_err(&mut fatal)? {
                    ReceiveOutcome::Accepted { .. } => ChunkOutcome::Partial,
                    ReceiveOutcome::OutOfOrder { .. } => ChunkOutcome::Rejected,
                    ReceiveOutcome::Complete => {
                        let configuration = self.snapshots.configuration(id).map_err(fatal)?;
                        ChunkOutcome::Complete { configuration: configuration.into() }
                    }
                };
                JobResult::Stored { id, stored }
            }
            Job::RemoveOlderThan(id) => {
                self.snapshots.remove_older_than(id).map_err(&mut fatal)?;
                JobResult::Removed
            }
        })
    }
}
