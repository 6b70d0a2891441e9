//! Notifies watches of writes to their key ranges.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use althing_keyspace::{Key, KeyRange, Keyspace};
use interavl::IntervalTree;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The registry of watched key ranges.
///
/// The registry stores no events. It only notifies each affected watch of the first revision that
/// it may have missed. The watch reads the events from the keyspace history when its client is
/// ready, so a slow client costs no memory. It detects a compaction when it reads.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    table: Mutex<SubscriberTable>,
}

#[derive(Debug, Default)]
struct SubscriberTable {
    /// The subscribers of each key range.
    subscribers: IntervalTree<KeyBound, WatchedRange>,
    /// Subscribers have been notified of all writes up to this revision.
    notified_revision: i64,
    /// The auth revision at the last notification.
    auth: Option<u64>,
}

#[derive(Debug)]
struct WatchedRange {
    range: KeyRange,
    subscribers: Vec<Subscriber>,
}

#[derive(Clone, Debug)]
struct Subscriber {
    mailbox: Arc<Mailbox>,
    watch: i64,
}

/// Collects the notifications for the watches of one stream.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// Maps each notified watch ID to the first revision that it may have missed.
    pending: Mutex<BTreeMap<i64, i64>>,
    filled: Notify,
}

/// The registration of a watch. Dropping it unsubscribes.
#[derive(Debug)]
pub(crate) struct Subscription {
    watches: Arc<Watches>,
    range: Range<KeyBound>,
    subscriber: Subscriber,
}

/// A bound of a key range in the interval tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeyBound {
    /// The position just before the key (`false`) or just after it (`true`).
    At(Key, bool),
    /// The position after all keys.
    End,
}

impl Watches {
    /// Subscribes to future writes in `range`. Notifications arrive in `mailbox` under the ID
    /// `watch`.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        range: &KeyRange,
        watch: i64,
        mailbox: &Arc<Mailbox>,
    ) -> Subscription {
        let bounds = key_bounds(range);
        let subscriber = Subscriber { mailbox: Arc::clone(mailbox), watch };
        let mut table = self.table.lock();
        match table.subscribers.get_mut(&bounds) {
            Some(watched) => watched.subscribers.push(subscriber.clone()),
            None => {
                let range = range.clone();
                let subscribers = vec![subscriber.clone()];
                table.subscribers.insert(bounds.clone(), WatchedRange { range, subscribers });
            }
        }
        drop(table);
        Subscription { watches: Arc::clone(self), range: bounds, subscriber }
    }

    /// Notifies subscribers of the writes since the last call. The caller holds the keyspace lock
    /// until this returns.
    pub(crate) fn notify(&self, keyspace: &Keyspace) {
        let mut table = self.table.lock();
        let since = table.notified_revision + 1;
        table.notified_revision = keyspace.revision();
        let auth = keyspace.auth().revision();
        if table.auth.replace(auth).is_some_and(|before| before != auth) {
            // Permissions may have changed, so every watch must check them again.
            return table.notify_all(since);
        }
        if since > table.notified_revision || table.subscribers.iter().next().is_none() {
            return;
        }
        let Ok(events) = keyspace.events_since(since) else {
            // The history was compacted, so the affected watches are unknown.
            return table.notify_all(since);
        };
        // Notify each range only once: no watch can read before this returns, and thousands of
        // watches can cover thousands of deleted keys.
        let mut notified = HashSet::new();
        for events in events {
            let key = events.key();
            let here = KeyBound::At(key.clone(), false)..KeyBound::At(key.clone(), true);
            for (_, watched) in table.subscribers.iter_overlaps(&here) {
                if notified.insert(std::ptr::from_ref(watched)) {
                    watched.notify(events.revision());
                }
            }
        }
    }

    /// Works like [`Self::notify`] after one command that is not a compaction. The cost depends on
    /// the number of watched ranges, and hardly on the number of written keys.
    pub(crate) fn notify_by_range(&self, keyspace: &Keyspace) {
        let mut table = self.table.lock();
        let since = std::mem::replace(&mut table.notified_revision, keyspace.revision()) + 1;
        for (_, watched) in table.subscribers.iter() {
            if keyspace.is_written_since(&watched.range, since) {
                watched.notify(since);
            }
        }
    }

    /// Returns the revision up to which subscribers have been notified.
    pub(crate) fn notified_revision(&self) -> i64 {
        self.table.lock().notified_revision
    }
}

impl SubscriberTable {
    fn notify_all(&self, revision: i64) {
        self.subscribers.iter().for_each(|(_, watched)| watched.notify(revision));
    }
}

impl WatchedRange {
    fn notify(&self, revision: i64) {
        self.subscribers.iter().for_each(|subscriber| subscriber.notify(revision));
    }
}

impl Subscriber {
    fn notify(&self, revision: i64) {
        let mut pending = self.mailbox.pending.lock();
        if pending.is_empty() {
            self.mailbox.filled.notify_one();
        }
        pending.entry(self.watch).or_insert(revision);
    }
}

impl Mailbox {
    /// Waits for a notification.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Removes all notifications. Returns the first possibly missed revision for each watch ID.
    pub(crate) fn take(&self) -> BTreeMap<i64, i64> {
        std::mem::take(&mut *self.pending.lock())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut table = self.watches.table.lock();
        let Some(watched) = table.subscribers.get_mut(&self.range) else { return };
        let all = &mut watched.subscribers;
        let is_this = |other: &Subscriber| {
            other.watch == self.subscriber.watch
                && Arc::ptr_eq(&other.mailbox, &self.subscriber.mailbox)
        };
        if let Some(at) = all.iter().position(is_this) {
            all.swap_remove(at);
        }
        if all.is_empty() {
            table.subscribers.remove(&self.range);
        }
    }
}

fn key_bounds(range: &KeyRange) -> Range<KeyBound> {
    let start = KeyBound::At(range.start().clone(), false);
    let end = match (range.single(), range.end()) {
        (Some(key), _) => KeyBound::At(key.clone(), true),
        (None, Some(end)) => KeyBound::At(end.clone(), false),
        (None, None) => KeyBound::End,
    };
    start..end
}

#[cfg(test)]
mod tests {
    use althing_core::Index;
    use althing_keyspace::{Command, Put};

    use super::*;

    fn range(key: &str, range_end: &str) -> KeyRange {
        KeyRange::new(key.into(), range_end.into()).expect("a non-empty range")
    }

    fn write(keyspace: &mut Keyspace, key: &str) {
        let put = Command::Put(Put::new(key, ""));
        keyspace.apply_command(keyspace.applied().next(), put).expect("a plain put");
    }

    #[test]
    fn each_watch_learns_the_first_revision_that_concerns_it() {
        let watches = Arc::new(Watches::default());
        let mailbox = Arc::new(Mailbox::default());
        let wanted = [("b", ""), ("a", "c"), ("b", "\0"), ("x", "z"), ("b", "")];
        let subscriptions: Vec<Subscription> = (0..)
            .zip(wanted)
            .map(|(watch, (key, end))| watches.subscribe(&range(key, end), watch, &mailbox))
            .collect();
        let mut keyspace = Keyspace::new();
        for key in ["a", "b", "b\0", "b", "c"] {
            write(&mut keyspace, key);
        }
        watches.notify(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::from([(0, 3), (1, 2), (2, 3), (4, 3)]));
        assert_eq!(watches.notified_revision(), keyspace.revision());
        watches.notify(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::new(), "each write is notified once");

        let mut subscriptions = subscriptions.into_iter();
        drop(subscriptions.next());
        write(&mut keyspace, "b");
        watches.notify(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::from([(1, 7), (2, 7), (4, 7)]));
        drop(subscriptions);
        write(&mut keyspace, "b");
        watches.notify(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::new());
        assert!(watches.table.lock().subscribers.iter().next().is_none(), "nothing is left behind");
    }

    #[test]
    fn all_watches_are_notified_if_the_history_was_compacted() {
        let watches = Arc::new(Watches::default());
        let mailbox = Arc::new(Mailbox::default());
        let _subscription = watches.subscribe(&range("x", ""), 7, &mailbox);
        let mut keyspace = Keyspace::new();
        (0..5).for_each(|_| write(&mut keyspace, "a"));
        let compact = Command::Compact { revision: 4 };
        keyspace.apply_command(Index(6), compact).expect("the revision exists");
        watches.notify(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::from([(7, 1)]));
    }

    #[test]
    fn a_compaction_after_a_notification_wakes_no_watch() {
        let watches = Arc::new(Watches::default());
        let mailbox = Arc::new(Mailbox::default());
        let mut keyspace = Keyspace::new();
        write(&mut keyspace, "a");
        watches.notify(&keyspace);
        let _subscription = watches.subscribe(&range("x", ""), 7, &mailbox);
        // The driver notifies watches in the middle of a batch, before it applies a compaction.
        write(&mut keyspace, "a");
        write(&mut keyspace, "a");
        let revision = keyspace.revision();
        let compact = Command::Compact { revision };
        watches.notify(&keyspace);
        keyspace.apply_command(keyspace.applied().next(), compact).expect("the revision exists");
        watches.notify(&keyspace);
        assert_eq!(mailbox.take(), BTreeMap::new(), "nothing happened to x");
    }
}
