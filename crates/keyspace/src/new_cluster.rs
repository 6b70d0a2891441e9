//! Turns a restored state into the initial state of a new cluster.

use crate::Rejection;
use crate::keyspace::{Keyspace, Members};

impl Keyspace {
    /// Prepares this state as the initial state of a new cluster. Clears the members and alarms,
    /// and advances the revision by `ahead` so that no revision is used twice. Otherwise a client
    /// that saw the old cluster progress beyond this state would see known revisions with different
    /// keys. If `ahead` is not zero, the history before the new revision is compacted, so a watch
    /// from the old cluster fails instead of resuming silently.
    ///
    /// The result is the same on every node that starts from the same state with the same `ahead`.
    ///
    /// # Errors
    /// The revision would overflow. The state is unchanged.
    pub fn reset_for_new_cluster(&mut self, ahead: u32) -> Result<(), Rejection> {
        let revision = self.revision().checked_add(i64::from(ahead));
        let revision = revision.ok_or(Rejection::FutureRevision)?;
        self.state.members = Members::new();
        self.state.alarms.clear();
        if ahead > 0 {
            self.state.revision = revision;
            self.compact(revision)?;
            while self.sweep(usize::MAX) {}
        }
        Ok(())
    }
}
