//! The simulated log thread: batches, writes and syncs log records.

use althing_consensus::Replica;
use althing_core::{LogId, Op, Record};
use althing_storage::WalError;

use super::snapshots::Job;
use super::{Death, Server};
use crate::coverage::Mark;
use crate::disk::{Ending, Lane};
use crate::shared::{Event, Shared};
use crate::{Fault, ServerBug};

/// The batch that the log thread is writing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Writing {
    last: Op,
    begins: Option<LogId>,
    promises: bool,
}

impl<R: Replica> Server<R> {
    pub(super) fn persist(&mut self, shared: &mut Shared, op: Op, records: Vec<Record>) {
        if shared.checker.issued(self.id, op, &records) {
            shared.mark(Mark::ConflictTruncated);
        }
        if shared.planted(ServerBug::SendsEarly) {
            self.outbox.persisted(op);
        }
        self.log_queue.push((op, records));
    }

    /// Starts one write and sync of all queued records, if the log thread is idle.
    pub(super) fn write_log(&mut self, shared: &mut Shared) -> Result<(), Death> {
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
        self.disk.start(Lane::Log);
        self.wal.commit(&records).map_err(death_by_log)?;
        if let Some(begin) = begins {
            self.wal.purge_before(begin).map_err(death_by_log)?;
        }
        self.writing = Some(Writing { last, begins, promises });
        if shared.planted(ServerBug::PersistsEarly) {
            self.replica.persisted(self.clock.show(shared.now), last);
        }
        let (node, life) = (self.node, self.life);
        let done = shared.now + shared.latency(node, Lane::Log);
        let during = || format!("{} during a write", self.id);
        if shared.random.chance(shared.profile.faults.death_at_write)
            && shared.befalls(Fault::CrashPoint, during)
        {
            let ending = if shared.random.chance(0.7) { Ending::Power } else { Ending::Process };
            let at = shared.now
                + shared.random.duration(std::time::Duration::ZERO, done.since(shared.now));
            shared.queue.push(at, Event::Die { node, life, ending });
        }
        shared.queue.push(done, Event::LogWritten { node, life });
        Ok(())
    }

    /// Handles the completion of a log write.
    pub(crate) fn log_written(&mut self, shared: &mut Shared) -> Result<(), Death> {
        self.disk.finish(Lane::Log);
        let Writing { last, begins, promises } =
            self.writing.take().expect("a write is in progress");
        shared.checker.persisted(self.id, last);
        shared.note(self.node, || format!("{last} is durable"));
        self.outbox.persisted(last);
        self.replica.persisted(self.clock.show(shared.now), last);
        if let Some(begin) = begins {
            self.jobs.push_back(Job::RemoveOlderThan(begin));
        }
        let promised = || format!("{} after persisting a promise", self.id);
        if promises
            && shared.random.chance(shared.profile.faults.death_at_promise)
            && shared.befalls(Fault::CrashPoint, promised)
        {
            let (node, life, ending) = (self.node, self.life, Ending::Power);
            shared.queue.push(shared.now, Event::Die { node, life, ending });
        }
        self.go_on(shared)
    }
}

fn death_by_log(error: WalError) -> Death {
    match error {
        WalError::Disk(error) => error.into(),
        WalError::Poisoned => Death::Failed,
    }
}
