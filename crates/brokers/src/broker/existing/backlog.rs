//! The messages that one consumer has received and not acknowledged, with their attempts and order.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::BuildHasher as _;
use std::ops::Range;
use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::queue::{Claimed, Message, Receipt};

/// Beyond this number, the retries of messages that never came back are forgotten.
const INTERRUPTED_MAX: usize = 10_000;

/// `H` identifies a message to its broker. Times are those of the monotonic clock.
#[derive(Debug)]
pub(super) struct Backlog<H> {
    /// By a number that grows with each arrival.
    entries: HashMap<u64, Entry<H>>,
    last_number: u64,
    last_token: u64,
    ready: BTreeSet<u64>,
    /// The messages in a back-off, by its end.
    waiting: BTreeSet<(Duration, u64)>,
    /// For each lane, the messages behind its oldest one.
    lanes: HashMap<u64, VecDeque<u64>>,
    /// The running deliveries, each with the end of its lease.
    leases: HashMap<u64, (Token, Duration)>,
    /// The retries of the messages that the broker has taken back, by their fingerprints.
    interrupted: HashMap<u64, Vec<Retry>>,
}

/// How far the retries of a message have come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    pub(super) attempts: u32,
    due: Duration,
}

#[derive(Debug)]
pub(super) struct Entry<H> {
    pub(super) handle: H,
    pub(super) message: Message,
    pub(super) attempts: u32,
    /// Messages in one lane run one at a time. It is a hash, so keys can share one.
    lane: Option<u64>,
}

impl<H> Backlog<H> {
    pub(super) fn new() -> Self {
        Self {
            entries: Default::default(),
            last_number: 0,
            last_token: 0,
            ready: Default::default(),
            waiting: Default::default(),
            lanes: Default::default(),
            leases: Default::default(),
            interrupted: HashMap::new(),
        }
    }

    /// Forgets all messages, but keeps their retry state. The counters continue, so an old receipt
    /// never matches a later delivery.
    pub(super) fn clear(&mut self) {
        if self.interrupted.values().map(Vec::len).sum::<usize>() > INTERRUPTED_MAX {
            self.interrupted.clear();
        }
        let due_times: HashMap<_, _> =
            self.waiting.iter().map(|(due, number)| (*number, *due)).collect();
        for (number, entry) in &self.entries {
            let attempts = entry.attempts - u32::from(self.leases.contains_key(number));
            let due = due_times.get(number).copied().unwrap_or_default();
            // A dead message starts again, as it would on another consumer.
            if attempts > 0 && due < Duration::MAX {
                let fingerprint = self.fingerprint(&entry.message);
                self.interrupted.entry(fingerprint).or_default().push(Retry { attempts, due });
            }
        }
        let interrupted = std::mem::take(&mut self.interrupted);
        *self = Self {
            last_number: self.last_number,
            last_token: self.last_token,
            interrupted,
            ..Self::new()
        };
    }

    /// Takes the retries that a message had when the broker took it back.
    pub(super) fn recall(&mut self, message: &Message) -> Option<Retry> {
        let fingerprint = self.fingerprint(message);
        let mut retries = self.interrupted.remove(&fingerprint)?;
        let retry = retries.pop();
        if !retries.is_empty() {
            self.interrupted.insert(fingerprint, retries);
        }
        retry
    }

    /// Identifies a message across redeliveries. The hash includes the key and the body because the
    /// ID may be missing, and omits the headers because the broker changes them.
    fn fingerprint(&self, message: &Message) -> u64 {
        self.interrupted.hasher().hash_one((&message.id, &message.key, &message.body))
    }

    pub(super) fn add(
        &mut self,
        handle: H,
        message: Message,
        lane: Option<u64>,
        retry: Option<Retry>,
    ) {
        self.last_number += 1;
        let number = self.last_number;
        let attempts = retry.map_or(0, |retry| retry.attempts);
        self.entries.insert(number, Entry { handle, message, attempts, lane });
        if let Some(behind) = lane.and_then(|lane| self.lanes.get_mut(&lane)) {
            return behind.push_back(number);
        }
        self.lanes.extend(lane.map(|lane| (lane, VecDeque::new())));
        match retry {
            Some(retry) => self.waiting.insert((retry.due, number)),
            None => self.ready.insert(number),
        };
    }

    /// Leases the oldest ready messages for `term`, with tokens from `token_min` on.
    pub(super) fn lease(
        &mut self,
        limit: usize,
        term: Range<Duration>,
        token_min: u64,
    ) -> Vec<Claimed> {
        // Only lease expiry frees a message whose outcome could not be stored.
        let expired = self.leases.extract_if(|_, (_, end)| *end <= term.start);
        self.ready.extend(expired.map(|(number, _)| number));
        while self.next_due().is_some_and(|due| due <= term.start) {
            self.ready.extend(self.waiting.pop_first().map(|(_, number)| number));
        }
        let mut claimed = Vec::with_capacity(limit.min(self.ready.len()));
        self.last_token = token_min.max(self.last_token + 1);
        let token = Token::new(self.last_token).expect("the number is in range");
        while claimed.len() < limit
            && let Some(handle) = self.ready.pop_first()
        {
            let entry = self.entries.get_mut(&handle).expect("a ready message is held");
            entry.attempts = entry.attempts.saturating_add(1);
            self.leases.insert(handle, (token, term.end));
            let message = entry.message.clone();
            let attempt = entry.attempts;
            claimed.push(Claimed { message, attempt, receipt: Receipt { handle, token } });
        }
        claimed
    }

    /// Returns the message if `receipt` belongs to its running delivery.
    pub(super) fn held(&self, receipt: Receipt) -> Option<&Entry<H>> {
        self.leases.get(&receipt.handle).filter(|(token, _)| *token == receipt.token)?;
        self.entries.get(&receipt.handle)
    }

    /// Moves the end of a lease. Returns whether its delivery is running.
    pub(super) fn renew(&mut self, receipt: Receipt, end: Duration) -> bool {
        let lease = self.leases.get_mut(&receipt.handle).filter(|it| it.0 == receipt.token);
        lease.map(|it| it.1 = end).is_some()
    }

    /// Ends a delivery. The message is ready again at `due`, and keeps blocking its lane.
    pub(super) fn put_back(&mut self, receipt: Receipt, due: Duration, is_counted: bool) {
        if let Some(entry) = self.end(receipt) {
            entry.attempts -= u32::from(!is_counted);
            self.waiting.insert((due, receipt.handle));
        }
    }

    /// Ends a delivery, and forgets its message.
    pub(super) fn remove(&mut self, receipt: Receipt) {
        let Some(lane) = self.end(receipt).map(|it| it.lane) else { return };
        self.entries.remove(&receipt.handle);
        let Some(lane) = lane else { return };
        match self.lanes.get_mut(&lane).and_then(VecDeque::pop_front) {
            Some(next) => drop(self.ready.insert(next)),
            None => drop(self.lanes.remove(&lane)),
        }
    }

    fn end(&mut self, receipt: Receipt) -> Option<&mut Entry<H>> {
        self.held(receipt)?;
        self.leases.remove(&receipt.handle);
        self.entries.get_mut(&receipt.handle)
    }

    pub(super) fn next_due(&self) -> Option<Duration> {
        self.waiting.first().map(|(due, _)| *due)
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_lease_beyond(&self, time: Duration) -> bool {
        self.leases.values().any(|(_, end)| *end > time)
    }

    pub(super) fn handles(&self) -> impl ExactSizeIterator<Item = &H> {
        self.entries.values().map(|it| &it.handle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_waits_for_the_back_off_of_its_oldest_message_and_no_other_does() {
        let mut backlog = Backlog::new();
        let at = Duration::from_secs;
        for (body, lane) in [("a1", Some(1)), ("a2", Some(1)), ("b", Some(2)), ("c", None)] {
            backlog.add((), Message::new(body), lane, None);
        }
        let bodies = |claimed: &[Claimed]| -> Vec<u8> {
            claimed.iter().flat_map(|it| it.message.body.clone()).collect()
        };
        let first = backlog.lease(9, at(0)..at(10), 100);
        assert_eq!(bodies(&first), b"a1bc");
        backlog.put_back(first[0].receipt, at(5), true);
        backlog.put_back(first[1].receipt, at(0), false);
        let released = backlog.lease(9, at(4)..at(10), 0);
        assert_eq!((bodies(&released), released[0].attempt), (b"b".to_vec(), 1));
        let retried = backlog.lease(9, at(5)..at(10), 0);
        assert_eq!((bodies(&retried), retried[0].attempt), (b"a1".to_vec(), 2));
        assert!(retried[0].receipt.token > first[0].receipt.token);
        backlog.remove(first[0].receipt);
        assert!(backlog.lease(9, at(5)..at(10), 0).is_empty(), "an old receipt ends nothing");
        backlog.remove(retried[0].receipt);
        assert_eq!(bodies(&backlog.lease(9, at(5)..at(10), 0)), b"a2");
        assert!(backlog.renew(released[0].receipt, at(20)));
        assert_eq!(bodies(&backlog.lease(9, at(10)..at(20), 0)), b"a2c", "their leases are over");
    }
}
