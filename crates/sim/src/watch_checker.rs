//! Checks that watches receive every event exactly once and in order.

use althing_keyspace::{Event, Keyspace, Rejection};

use crate::hash::Hash64;

/// Number of simulated watches.
const WATCH_COUNT: usize = 4;

/// Runs watches over all keys and checks their events. Each watch must see every revision once, in
/// order, and identical to what the first node applied, on any node and after any fault. If its
/// next revision is compacted, it must get an error instead of skipping events.
///
/// As in the real server, a watch reads from the state of one node. If that node crashes, the watch
/// resumes on another.
#[derive(Debug)]
pub(crate) struct WatchChecker {
    /// The hash of each revision's events on the first node that applied it, from revision 2 on.
    expected: Vec<u64>,
    watches: [Watch; WATCH_COUNT],
    nodes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Watch {
    /// The index of the node that serves the watch.
    node: usize,
    /// The first revision that the watch has not seen.
    next: i64,
    /// Number of node steps between two reads. Large values simulate slow watchers.
    period: u64,
    steps: u64,
}

/// The result of polling the watches of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchPoll {
    /// No watch hit a compaction.
    Current,
    /// A watch's next revision was compacted.
    Compacted,
}

/// The revision of the first write.
const FIRST_REVISION: i64 = 2;

impl WatchChecker {
    pub(crate) fn new(nodes: usize) -> Self {
        let watch = |at: usize| {
            let period = [1, 3, 20, 200][at % 4];
            Watch { node: at % nodes, next: FIRST_REVISION, period, steps: 0 }
        };
        Self { expected: Vec::new(), watches: std::array::from_fn(watch), nodes }
    }

    /// Records the expected events of the revisions that this node is the first to apply.
    pub(crate) fn record_expected_events(&mut self, keyspace: &Keyspace) {
        let from = FIRST_REVISION + self.expected.len() as i64;
        for revision in from..=keyspace.revision() {
            let events = keyspace.events_since(revision).into_iter().flatten();
            let now = events.take_while(|event| event.revision() == revision);
            let mut hasher = Hash64::new();
            now.for_each(|event| hash_event(&mut hasher, event.event(false).as_ref()));
            self.expected.push(hasher.value());
        }
    }

    /// Moves the watches of a crashed node to the next node. Returns how many moved.
    pub(crate) fn on_crash(&mut self, node: usize) -> u64 {
        let mut moved = 0;
        for watch in self.watches.iter_mut().filter(|watch| watch.node == node) {
            watch.node = (node + 1) % self.nodes;
            moved += 1;
        }
        moved
    }

    /// Polls the watches of a node. An error describes a violation.
    pub(crate) fn poll_node_watches(
        &mut self,
        node: usize,
        keyspace: &Keyspace,
    ) -> Result<WatchPoll, String> {
        let mut poll = WatchPoll::Current;
        for at in 0..WATCH_COUNT {
            let watch = &mut self.watches[at];
            if watch.node != node {
                continue;
            }
            watch.steps += 1;
            if watch.steps.is_multiple_of(watch.period) && self.poll_watch(at, keyspace)? {
                poll = WatchPoll::Compacted;
            }
        }
        Ok(poll)
    }

    /// Polls one watch. Returns whether it hit a compaction.
    fn poll_watch(&mut self, at: usize, keyspace: &Keyspace) -> Result<bool, String> {
        let watch = &mut self.watches[at];
        let compacted = keyspace.compacted_revision();
        let events = match keyspace.events_since(watch.next) {
            Ok(events) => events,
            Err(Rejection::Compacted) if watch.next < compacted => {
                // Resume at the compacted revision, as a client would.
                watch.next = compacted.max(FIRST_REVISION);
                return Ok(true);
            }
            Err(rejection) => {
                return Err(format!("a watch from revision {} failed: {rejection}", watch.next));
            }
        };
        let mut events = events.peekable();
        while let Some(revision) = events.peek().map(|event| event.revision()) {
            // At the compacted revision, only surviving versions have events, possibly none.
            let is_partial = revision <= compacted;
            let may_skip = watch.next == compacted && revision > watch.next;
            if revision != watch.next && !may_skip {
                let next = watch.next;
                return Err(format!("a watch expected revision {next} but received {revision}"));
            }
            let mut hasher = Hash64::new();
            while let Some(event) = events.next_if(|next| next.revision() == revision) {
                hash_event(&mut hasher, event.event(false).as_ref());
            }
            let known = usize::try_from(revision - FIRST_REVISION)
                .ok()
                .and_then(|at| self.expected.get(at));
            if !is_partial && known != Some(&hasher.value()) {
                return Err(format!("a watch received wrong events for revision {revision}"));
            }
            watch.next = revision + 1;
        }
        let behind = keyspace.revision() + 1;
        if watch.next < behind && watch.next > compacted {
            let next = watch.next;
            return Err(format!("a watch at revision {next} received no events before {behind}"));
        }
        watch.next = watch.next.max(behind.min(compacted + 1));
        Ok(false)
    }
}

fn hash_event(hasher: &mut Hash64, event: Option<&Event>) {
    let Some(Event { is_delete, kv, .. }) = event else { return };
    hasher.write_u64(u64::from(*is_delete));
    hasher.write_bytes(kv.key.as_bytes());
    hasher.write_bytes(kv.value.as_bytes());
    for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
        hasher.write_u64(number.cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use althing_core::Index;
    use althing_keyspace::{Command, Put};

    use super::*;

    fn put(keyspace: &mut Keyspace, key: &str) {
        let command = Command::Put(Put::new(key, "value"));
        let index = keyspace.applied().next();
        keyspace.apply_command(index, command).expect("a put succeeds");
    }

    /// Returns a checker and two keyspaces that applied the same puts.
    fn two(keys: &[&str]) -> (WatchChecker, Keyspace, Keyspace) {
        let mut one = Keyspace::new();
        let mut other = Keyspace::new();
        let mut watches = WatchChecker::new(2);
        for key in keys {
            put(&mut one, key);
            put(&mut other, key);
            watches.record_expected_events(&one);
        }
        (watches, one, other)
    }

    #[test]
    fn a_watch_resumes_on_another_node_and_waits_on_a_lagging_one() {
        let (mut watches, one, other) = two(&["a", "b"]);
        assert_eq!(watches.poll_node_watches(0, &one), Ok(WatchPoll::Current));
        assert_eq!(watches.on_crash(0), 2);
        assert_eq!(watches.poll_node_watches(1, &other), Ok(WatchPoll::Current));
        assert_eq!(
            watches.poll_node_watches(1, &Keyspace::new()),
            Ok(WatchPoll::Current),
            "the node is behind"
        );
    }

    #[test]
    fn a_wrong_event_is_reported() {
        let (mut watches, ..) = two(&["a", "b"]);
        let mut diverged = Keyspace::new();
        put(&mut diverged, "a");
        put(&mut diverged, "c");
        assert!(watches.poll_node_watches(0, &diverged).is_err());
    }

    #[test]
    fn a_watch_behind_the_compacted_revision_gets_an_error() {
        let (mut watches, mut one, _) = two(&["a", "a", "a", "a"]);
        let compact = Command::Compact { revision: 4 };
        one.apply_command(Index(9), compact).expect("the revision exists");
        assert_eq!(watches.poll_node_watches(0, &one), Ok(WatchPoll::Compacted));
        assert_eq!(watches.poll_node_watches(0, &one), Ok(WatchPoll::Current));
    }
}
