//! Compaction, and the incremental sweep that frees compacted versions.

use crate::history::{History, SweepBound};
use crate::keyspace::{CHANGE_SIZE, Keyspace, key_size, version_size};
use crate::planted::{Bug, planted};
use crate::tree::Edit;
use crate::{Key, Rejection, Reply};

/// Number of changes that a compaction sweeps immediately. A small compaction finishes before its
/// reply, and a large one does not block other commands.
const SWEEP_ON_COMPACTION: usize = 1024;

/// Number of changes that each later command sweeps. Most commands add fewer, so the backlog
/// shrinks under writes even without calls to [`Keyspace::sweep`].
const SWEEP_PER_COMMAND: usize = 4;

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
        for _ in 0..changes_max {
            if let Some(change) = self.changes.pop_before(compacted) {
                self.size -= CHANGE_SIZE;
                self.sweep_key(&change.key, SweepBound::ByOrDelete((change.revision, change.sub)));
            } else if let Some(change) = self.changes.next_unswept_at(compacted) {
                self.sweep_key(&change.key, SweepBound::By((change.revision, change.sub)));
            } else {
                return false;
            }
        }
        self.changes.has_garbage(compacted)
    }

    pub(crate) fn sweep_small_batch(&mut self) {
        if self.changes.has_garbage(self.state.compacted) {
            self.sweep(SWEEP_PER_COMMAND);
        }
    }

    /// Drops the versions of `key` that `bound` makes obsolete, and the key if none remains.
    fn sweep_key(&mut self, key: &Key, bound: SweepBound) {
        let is_dead = |history: &History| match bound {
            SweepBound::By(_) => false,
            SweepBound::ByOrDelete(at) => {
                history.is_only_tombstone(at) || planted(Bug::SweepsTheLiving)
            }
        };
        // Most changes supersede nothing. Checking first avoids copying data shared with a
        // snapshot.
        let Some(stored) = self.state.keys.get(key) else { return };
        if stored.complete_history().is_some_and(|it| !it.has_superseded(bound) && !is_dead(it)) {
            return;
        }
        self.state.keys.edit(key, |found| {
            let (_, history) = found.expect("the key was found above");
            while let Some(version) = history.pop_superseded(bound) {
                self.size -= version_size(&version);
            }
            if !is_dead(history) {
                return Edit::Keep;
            }
            self.size -= key_size(key) + version_size(history.latest());
            Edit::Remove
        });
    }
}
