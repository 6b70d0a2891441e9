//! The simulated log thread: batches, writes and syncs log records.

use althing_consensus::Replica;
use althing_core::{LogId, Op, Record};
use althing_storage::WalWriteError;

use super::snapshots::Job;
use super::{FatalError, Server};
use crate::coverage::Mark;
use crate::disk::{CrashKind, Lane};
use crate::shared::{Event, Shared};
use crate::{Fault, ServerBug};

/// The batch that the log thread is writing.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogBatch {
    last: Op,
    begins: Option<LogId>,
    promises: bool,
}

impl<R: Replica> Server<R> {
    pub(super) fn queue_log_records(&mut self, shared: &mut Shared, op: Op, records: Vec<Record>) {
        if shared.checker.record_issued_write(self.id, op, &records) {
            shared.mark(Mark::ConflictTruncated);
        }
        if shared.is_planted(ServerBug::SendsEarly) {
            self.outbox.persisted(op);
        }
        self.log_queue.push((op, records));
    }

    /// Starts one write and sync of all queued records, if the log thread is idle.
    pub(super) fn start_log_write(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        let Some((last, _)) = self.log_queue.last() else { return Ok(()) };
        if self.writing.is_some() {
            return Ok(());
        }
        let last = *last;
        let records: Vec<Record> =
            self.log_queue.drain(..).flat_map(|(_, records)| records).collect();
        let begins = records.iter().rev().find_map(|record| match record {
            Record::Begin(id) => Some(*id),
            Record::Promise(_) | Record::Append(_) | Record::Accept(_) => None,
        });
        let promises = records.iter().any(|record| matches!(record, Record::Promise(_)));
        self.disk.begin_io(Lane::Log);
        self.wal.commit(&records).map_err(fatal_wal_error)?;
        if let Some(begin) = begins {
            self.wal.purge_before(begin).map_err(fatal_wal_error)?;
        }
        self.writing = Some(LogBatch { last, begins, promises });
        if shared.is_planted(ServerBug::PersistsEarly) {
            self.replica.persisted(self.clock.local_time(shared.now), last);
        }
        let node = self.node;
        let incarnation = self.incarnation;
        let done = shared.now + shared.draw_disk_latency(node, Lane::Log);
        let during = || format!("{} during a write", self.id);
        if shared.random.chance(shared.profile.outages.crash_at_write)
            && shared.should_inject(Fault::CrashPoint, during)
        {
            let crash_kind =
                if shared.random.chance(0.7) { CrashKind::PowerLoss } else { CrashKind::Process };
            let at = shared.now
                + shared.random.duration(std::time::Duration::ZERO, done.since(shared.now));
            shared.queue.push(at, Event::Crash { node, incarnation, crash_kind });
        }
        shared.queue.push(done, Event::LogWritten { node, incarnation });
        Ok(())
    }

    /// Handles the completion of a log write.
    pub(crate) fn on_log_written(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        self.disk.complete_io(Lane::Log);
        let LogBatch { last, begins, promises } =
            self.writing.take().expect("a write is in progress");
        shared.checker.record_durable_writes(self.id, last);
        shared.log_to_timeline(self.node, || format!("{last} is durable"));
        self.outbox.persisted(last);
        self.replica.persisted(self.clock.local_time(shared.now), last);
        if let Some(begin) = begins {
            self.jobs.push_back(Job::RemoveOlderThan(begin));
        }
        let promised = || format!("{} after persisting a promise", self.id);
        if promises
            && shared.random.chance(shared.profile.outages.crash_at_promise)
            && shared.should_inject(Fault::CrashPoint, promised)
        {
            let node = self.node;
            let incarnation = self.incarnation;
            let crash_kind = CrashKind::PowerLoss;
            shared.queue.push(shared.now, Event::Crash { node, incarnation, crash_kind });
        }
        self.process_outputs(shared)
    }
}

fn fatal_wal_error(error: WalWriteError) -> FatalError {
    match error {
        WalWriteError::Disk(error) => error.into(),
        WalWriteError::Poisoned => FatalError::DiskFailed,
    }
}
