//! Compaction, and the incremental sweep that frees compacted versions.

use crate::history::{History, SweepBound};
use crate::keyspace::{CHANGE_SIZE, Keyspace, key_size, version_size};
use crate::planted::{Bug, planted};
use crate::tree::Edit;
use crate::{Key, Rejection, Reply, Value};

/// Number of changes that a compaction sweeps immediately. A small compaction finishes before its
/// reply, and a large one does not block other commands.
const SWEEP_ON_COMPACTION: usize = 1024;

/// Number of changes that each later command sweeps. Most commands add fewer, so the backlog
/// shrinks under writes even without calls to [`Keyspace::sweep`].
const SWEEP_PER_COMMAND: usize = 4;

/// Copying this many bytes of a value takes about as long as sweeping one change.
const COPIED_BYTES_PER_CHANGE: usize = 1024;

impl Keyspace {
    /// Makes all revisions before `revision` unreadable immediately.
    ///
    /// Of each key's versions up to `revision`, all but the newest become garbage. So does the
    /// newest if it is a tombstone of an earlier revision. A tombstone at `revision` itself stays
    /// until the next compaction, because a watch may still start there.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<Reply, Rejection> {
        if revision <= self.state.compacted {
            return Err(Rejection::Compacted);
        }
        if revision > self.revision() {
            return Err(Rejection::FutureRevision);
        }
        self.state.compacted = revision;
        self.update_hash(|digest| digest.write_i64(revision));
        self.sweep(SWEEP_ON_COMPACTION);
        Ok(Reply::Compact { revision: self.revision() })
    }

    /// Frees compacted versions, visiting at most `changes_max` changes (about a microsecond each).
    /// Returns whether garbage remains.
    ///
    /// Sweeping does not affect reads, hashes or snapshots. It only reduces [`Self::size_bytes`]. A
    /// compaction and each later command sweep a little. A server also calls this when idle, so
    /// that memory is freed without writes.
    pub fn sweep(&mut self, changes_max: usize) -> bool {
        let compacted = self.state.compacted;
        let mut cost = 0;
        while cost < changes_max {
            let (change, bound): (_, fn(_) -> _) = match self.changes.pop_before(compacted) {
                Some(change) => {
                    self.size -= CHANGE_SIZE;
                    (change, SweepBound::ByOrDelete)
                }
                None => match self.changes.next_unswept_at(compacted) {
                    Some(change) => (change, SweepBound::By),
                    None => return false,
                },
            };
            let copied = self.sweep_key(&change.key, bound((change.revision, change.sub)));
            cost += 1 + copied / COPIED_BYTES_PER_CHANGE;
        }
        self.changes.has_garbage(compacted)
    }

    pub(crate) fn sweep_small_batch(&mut self) {
        if self.changes.has_garbage(self.state.compacted) {
            self.sweep(SWEEP_PER_COMMAND);
        }
    }

    /// Drops the versions of `key` that `bound` makes obsolete, and the key if none remains.
    /// Returns the number of bytes that it copied.
    fn sweep_key(&mut self, key: &Key, bound: SweepBound) -> usize {
        let has_work = |history: &History| {
            history.has_superseded(bound) || is_dead(history, bound) || pins_buffer(history, bound)
        };
        // Most changes supersede nothing. Checking first avoids copying data shared with a
        // snapshot.
        let stored = self.state.keys.get(key);
        if !stored.is_some_and(|stored| stored.complete_history().is_none_or(has_work)) {
            return 0;
        }
        let mut copied = 0;
        self.state.keys.edit(key, |found| {
            let (_, history) = found.expect("the key was found above");
            while let Some(version) = history.pop_superseded(bound) {
                self.size -= version_size(&version);
            }
            if is_dead(history, bound) {
                self.size -= key_size(key) + version_size(history.latest());
                return Edit::Remove;
            }
            if pins_buffer(history, bound) {
                copied = history.detach_oldest_value();
            }
            Edit::Keep
        });
        copied
    }
}

fn is_dead(history: &History, bound: SweepBound) -> bool {
    let SweepBound::ByOrDelete(at) = bound else { return false };
    history.is_only_tombstone(at) || planted(Bug::SweepsTheLiving)
}

/// Returns whether the swept write left a value that is a small part of its buffer.
///
/// The values of a transaction share its log entry. None of them is freed before a compaction
/// passes their revision. Afterwards, one survivor would keep the whole entry in memory.
fn pins_buffer(history: &History, bound: SweepBound) -> bool {
    let (SweepBound::By(at) | SweepBound::ByOrDelete(at)) = bound;
    let oldest = history.oldest();
    let is_small_part = |value: &Value| value.wastes_buffer(value.len());
    oldest.revision_and_sub() == at && oldest.value.as_ref().is_some_and(is_small_part)
}
