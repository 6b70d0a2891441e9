//! Notifies watches of writes to their key ranges.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use althing_keyspace::{Key, KeyRange, Keyspace};
use interavl::IntervalTree;
use tokio::sync::Notify;

/// The registry of watched key ranges.
///
/// The registry stores no events. It only notifies each affected watch of the first revision that
/// it may have missed. The watch reads the events from the keyspace history when its client is
/// ready, so a slow client costs no memory. It detects a compaction when it reads.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// The subscribers of each key range.
    interests: IntervalTree<Edge, Vec<Interested>>,
    /// Subscribers have been notified of all writes up to this revision.
    noticed: i64,
    /// The auth revision at the last notification.
    auth: Option<u64>,
}

#[derive(Clone, Debug)]
struct Interested {
    mailbox: Arc<Mailbox>,
    watch: i64,
}

/// Collects the notifications for the watches of one stream.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// Maps each notified watch ID to the first revision that it may have missed.
    waiting: Mutex<BTreeMap<i64, i64>>,
    filled: Notify,
}

/// The registration of a watch. Dropping it unsubscribes.
#[derive(Debug)]
pub(crate) struct Interest {
    watches: Arc<Watches>,
    range: Range<Edge>,
    interested: Interested,
}

/// A bound of a key range in the interval tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    /// The position just before the key (`false`) or just after it (`true`).
    At(Key, bool),
    /// The position after all keys.
    Last,
}

impl Watches {
    /// Subscribes to future writes in `range`. Notifications arrive in `mailbox` under the ID
    /// `watch`.
    pub(crate) fn begin(
        self: &Arc<Self>,
        range: &KeyRange,
        watch: i64,
        mailbox: &Arc<Mailbox>,
    ) -> Interest {
        let range = edges(range);
        let interested = Interested { mailbox: Arc::clone(mailbox), watch };
        let mut table = self.table();
        match table.interests.get_mut(&range) {
            Some(all) => all.push(interested.clone()),
            None => {
                table.interests.insert(range.clone(), vec![interested.clone()]);
            }
        }
        drop(table);
        Interest { watches: Arc::clone(self), range, interested }
    }

    /// Notifies subscribers of the writes since the last call. The caller holds the keyspace lock
    /// until this returns.
    pub(crate) fn notice(&self, keyspace: &Keyspace) {
        let mut table = self.table();
        let since = table.noticed + 1;
        table.noticed = keyspace.revision();
        let auth = keyspace.auth().revision();
        if table.auth.replace(auth).is_some_and(|before| before != auth) {
            // Permissions may have changed, so every watch must check them again.
            return table.tell_all(since);
        }
        if since > table.noticed || table.interests.iter().next().is_none() {
            return;
        }
        let Ok(happened) = keyspace.events_since(since) else {
            // The history was compacted, so the affected watches are unknown.
            return table.tell_all(since);
        };
        // Notify each range only once: no watch can read before this returns, and thousands of
        // watches can cover thousands of deleted keys.
        let mut told = HashSet::new();
        for happened in happened {
            let key = happened.key();
            let here = Edge::At(key.clone(), false)..Edge::At(key.clone(), true);
            for (_, all) in table.interests.iter_overlaps(&here) {
                if told.insert(std::ptr::from_ref(all)) {
                    all.iter().for_each(|interested| interested.tell(happened.revision()));
                }
            }
        }
    }

    /// Works like [`Self::notice`], given the sorted keys that were written up to `revision`. The
    /// cost depends on the number of watched ranges, and hardly on the number of keys.
    pub(crate) fn notice_keys(&self, revision: i64, keys: &[Key]) {
        let mut table = self.table();
        let since = std::mem::replace(&mut table.noticed, revision) + 1;
        let edge = |key: &Key| Edge::At(key.clone(), false);
        for (range, all) in table.interests.iter() {
            let first = keys.partition_point(|key| edge(key) < range.start);
            if keys.get(first).is_some_and(|key| edge(key) < range.end) {
                all.iter().for_each(|interested| interested.tell(since));
            }
        }
    }

    /// Returns the revision up to which subscribers have been notified.
    pub(crate) fn noticed(&self) -> i64 {
        self.table().noticed
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn tell_all(&self, revision: i64) {
        let all = self.interests.iter().flat_map(|(_, all)| all);
        all.for_each(|interested| interested.tell(revision));
    }
}

impl Interested {
    fn tell(&self, revision: i64) {
        let mut waiting = self.mailbox.waiting();
        if waiting.is_empty() {
            self.mailbox.filled.notify_one();
        }
        waiting.entry(self.watch).or_insert(revision);
    }
}

impl Mailbox {
    /// Waits for a notification.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Removes all notifications. Returns the first possibly missed revision for each watch ID.
    pub(crate) fn take(&self) -> BTreeMap<i64, i64> {
        std::mem::take(&mut *self.waiting())
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<i64, i64>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut table = self.watches.table();
        let Some(all) = table.interests.get_mut(&self.range) else { return };
        let is_this = |other: &Interested| {
            other.watch == self.interested.watch
                && Arc::ptr_eq(&other.mailbox, &self.interested.mailbox)
        };
        if let Some(at) = all.iter().position(is_this) {
            all.swap_remove(at);
        }
        if all.is_empty() {
            table.interests.remove(&self.range);
        }
    }
}

fn edges(range: &KeyRange) -> Range<Edge> {
    let start = Edge::At(range.start().clone(), false);
    let end = match (range.single(), range.end()) {
        (Some(key), _) => Edge::At(key.clone(), true),
        (None, Some(end)) => Edge::At(end.clone(), false),
        (None, None) => Edge::Last,
    };
    start..end
}

#[cfg(test)]
mod tests {
    use althing_core::Index;
    use althing_keyspace::{Command, Put};

    use super::*;

    fn range(key: &str, range_end: &str) -> KeyRange {
        KeyRange::new(key.into(), range_end.into()).expect("it has room")
    }

    fn write(keyspace: &mut Keyspace, key: &str) {
        let put = Command::Put(Put::new(key, ""));
        keyspace.apply_command(keyspace.applied().next(), put).expect("a plain put");
    }

    #[test]
    fn each_watch_learns_the_first_revision_that_concerns_it() {
        let (watches, mailbox) = (Arc::new(Watches::default()), Arc::new(Mailbox::default()));
        let wanted = [("b", ""), ("a", "c"), ("b", "\0"), ("x", "z"), ("b", "")];
        let kept: Vec<Interest> = (0..)
            .zip(wanted)
            .map(|(watch, (key, end))| watches.begin(&range(key, end), watch, &mailbox))
            .collect();
        let mut keyspace = Keyspace::new();
        for key in ["a", "b", "b\0", "b", "c"] {
            write(&mut keyspace, key);
        }
        watches.notice(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::from([(0, 3), (1, 2), (2, 3), (4, 3)]));
        assert_eq!(watches.noticed(), keyspace.revision());
        watches.notice(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::new(), "once is enough");

        let mut kept = kept.into_iter();
        drop(kept.next());
        write(&mut keyspace, "b");
        watches.notice(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::from([(1, 7), (2, 7), (4, 7)]));
        drop(kept);
        write(&mut keyspace, "b");
        watches.notice(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::new());
        assert!(watches.table().interests.iter().next().is_none(), "nothing is left behind");
    }

    #[test]
    fn who_cannot_be_told_what_happened_is_told_that_something_did() {
        let (watches, mailbox) = (Arc::new(Watches::default()), Arc::new(Mailbox::default()));
        let _kept = watches.begin(&range("x", ""), 7, &mailbox);
        let mut keyspace = Keyspace::new();
        (0..5).for_each(|_| write(&mut keyspace, "a"));
        let compact = Command::Compact { revision: 4 };
        keyspace.apply_command(Index(6), compact).expect("it is in the past");
        watches.notice(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::from([(7, 1)]));
    }

    #[test]
    fn a_compaction_concerns_nobody_who_was_told_on_before() {
        let (watches, mailbox) = (Arc::new(Watches::default()), Arc::new(Mailbox::default()));
        let mut keyspace = Keyspace::new();
        write(&mut keyspace, "a");
        watches.notice(&keyspace);
        let _kept = watches.begin(&range("x", ""), 7, &mailbox);
        // The driver notifies watches in the middle of a batch, before it applies a compaction.
        write(&mut keyspace, "a");
        write(&mut keyspace, "a");
        let revision = keyspace.revision();
        let compact = Command::Compact { revision };
        watches.notice(&keyspace);
        keyspace.apply_command(keyspace.applied().next(), compact).expect("it is in the past");
        watches.notice(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::new(), "nothing happened to x");
    }
}
