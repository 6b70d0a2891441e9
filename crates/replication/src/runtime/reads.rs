//! Batches linearizable reads and releases them at their read index.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use althing_consensus::ReadId;
use althing_core::{Index, Time};
use tokio::sync::oneshot;

use crate::runtime::RequestError;

/// The linearizable reads of local clients that are not yet safe to serve.
///
/// Reads that arrive together share one *attempt*, which is a read index request to the replica. An
/// unanswered attempt is retried under a new ID. A response to the old ID could be older than the
/// reads that have joined since.
#[derive(Debug)]
pub(crate) struct Reads {
    timeout: Duration,
    retry: Duration,
    last_id: u64,
    /// Reads that are not part of an attempt yet.
    queued: Vec<PendingRead>,
    attempts: HashMap<ReadId, ReadIndexAttempt>,
    /// Reads that wait for the state to reach their read index.
    ready: BTreeMap<Index, Vec<PendingRead>>,
}

#[derive(Debug)]
struct PendingRead {
    deadline: Time,
    respond: oneshot::Sender<Result<(), RequestError>>,
}

#[derive(Debug)]
struct ReadIndexAttempt {
    started_at: Time,
    waiting: Vec<PendingRead>,
}

impl Reads {
    /// Maximum number of reads that wait for an attempt.
    const QUEUED_MAX: usize = 32_768;

    /// Creates an empty queue. The starting ID `first` must differ between runs, because responses
    /// for an earlier run can still arrive.
    pub(crate) fn new(timeout: Duration, retry: Duration, first: u64) -> Self {
        Self {
            timeout,
            retry,
            last_id: first,
            queued: Vec::new(),
            attempts: HashMap::new(),
            ready: BTreeMap::new(),
        }
    }

    /// Queues a read, or fails it as overloaded.
    pub(crate) fn push(&mut self, now: Time, respond: oneshot::Sender<Result<(), RequestError>>) {
        if self.queued.len() >= Self::QUEUED_MAX {
            // The client may have disconnected.
            let _ = respond.send(Err(RequestError::Overloaded));
            return;
        }
        self.queued.push(PendingRead { deadline: now + self.timeout, respond });
    }

    /// Groups the queued reads into a new attempt and returns its ID. Returns `None` without reads
    /// or without a leader.
    pub(crate) fn start_attempt(&mut self, now: Time, has_leader: bool) -> Option<ReadId> {
        if self.queued.is_empty() || !has_leader {
            return None;
        }

        self.last_id = self.last_id.wrapping_add(1);
        let id = ReadId(self.last_id);
        let waiting = std::mem::take(&mut self.queued);
        self.attempts.insert(id, ReadIndexAttempt { started_at: now, waiting });
        Some(id)
    }

    /// Records the read index of an attempt.
    pub(crate) fn on_read_index(&mut self, id: ReadId, index: Index) {
        if let Some(attempt) = self.attempts.remove(&id) {
            self.ready.entry(index).or_default().extend(attempt.waiting);
        }
    }

    /// Moves the reads of a failed attempt to the next attempt.
    pub(crate) fn on_rejected(&mut self, id: ReadId) {
        if let Some(attempt) = self.attempts.remove(&id) {
            self.queued.extend(attempt.waiting);
        }
    }

    /// Retries all open attempts after a leader change.
    pub(crate) fn requeue_attempts(&mut self) {
        for (_, attempt) in std::mem::take(&mut self.attempts) {
            self.queued.extend(attempt.waiting);
        }
    }

    /// Releases the reads whose read index is at most the applied `index`.
    pub(crate) fn on_applied(&mut self, index: Index) {
        while let Some(entry) = self.ready.first_entry() {
            if *entry.key() > index {
                return;
            }
            for waiting in entry.remove() {
                let _ = waiting.respond.send(Ok(()));
            }
        }
    }

    /// Fails timed-out reads and retries unanswered attempts. Reads that only wait for the state
    /// get `timeout_extension` more.
    pub(crate) fn expire_and_retry(&mut self, now: Time, timeout_extension: Duration) {
        let late = |attempt: &ReadIndexAttempt| now.since(attempt.started_at) >= self.retry;
        let mut unanswered: Vec<ReadId> =
            self.attempts.iter().filter(|(_, attempt)| late(attempt)).map(|(id, _)| *id).collect();
        unanswered.sort_unstable();
        for id in unanswered {
            self.on_rejected(id);
        }

        fail_expired(&mut self.queued, now, RequestError::NoLeader);
        self.ready.retain(|_, waiting| {
            fail_expired(waiting, now - timeout_extension, RequestError::TimedOut);
            !waiting.is_empty()
        });
    }
}

fn fail_expired(waiting: &mut Vec<PendingRead>, now: Time, error: RequestError) {
    if waiting.iter().all(|read| read.deadline > now) {
        return;
    }
    let (expired, kept) = waiting.drain(..).partition(|read| read.deadline <= now);
    *waiting = kept;
    for read in Vec::from_iter::<Vec<PendingRead>>(expired) {
        let _ = read.respond.send(Err(error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const RETRY: Duration = Duration::from_millis(500);

    fn push(reads: &mut Reads) -> oneshot::Receiver<Result<(), RequestError>> {
        let (respond, outcome) = oneshot::channel();
        reads.push(Time::ZERO, respond);
        outcome
    }

    #[test]
    fn reads_share_an_attempt_and_wait_for_the_state() {
        let mut reads = Reads::new(TIMEOUT, RETRY, 7);
        let mut outcomes = [push(&mut reads), push(&mut reads)];
        assert_eq!(reads.start_attempt(Time::ZERO, false), None, "there is no leader");
        let id = reads.start_attempt(Time::ZERO, true).expect("two reads wait");
        assert_eq!(reads.start_attempt(Time::ZERO, true), None);
        reads.on_read_index(id, Index(7));
        reads.on_applied(Index(6));
        assert!(outcomes[0].try_recv().is_err());
        reads.on_applied(Index(7));
        assert!(outcomes.iter_mut().all(|outcome| outcome.try_recv() == Ok(Ok(()))));
    }

    #[test]
    fn a_response_to_a_superseded_attempt_is_ignored() {
        let mut reads = Reads::new(TIMEOUT, RETRY, 7);
        let mut outcome = push(&mut reads);
        let old = reads.start_attempt(Time::ZERO, true).expect("a read waits");
        reads.expire_and_retry(Time::ZERO + RETRY, Duration::ZERO);
        let new = reads.start_attempt(Time::ZERO + RETRY, true).expect("the read is retried");
        assert_ne!(old, new);
        reads.on_read_index(old, Index(1));
        reads.on_applied(Index(1));
        assert!(outcome.try_recv().is_err(), "the old response is ignored");
        reads.on_read_index(new, Index(1));
        reads.on_applied(Index(1));
        assert_eq!(outcome.try_recv(), Ok(Ok(())));
    }

    #[test]
    fn a_read_without_a_leader_times_out() {
        let mut reads = Reads::new(TIMEOUT, RETRY, 7);
        let mut outcome = push(&mut reads);
        reads.expire_and_retry(Time::ZERO + TIMEOUT, Duration::ZERO);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::NoLeader)));
    }
}
