//! Keeps the hash that a revision had before the history was compacted up to it, as etcd does.

use althing_keyspace::{HashOfKeys, Snapshot};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The revision of the last compaction, and its hash once that is computed.
#[derive(Debug, Default)]
pub(crate) struct CompactedHash(Mutex<Option<(i64, watch::Receiver<Option<HashOfKeys>>)>>);

impl CompactedHash {
    /// Does nothing while the last hash is computed, because each keeps an old state in memory.
    pub(crate) fn compute(&self, revision: i64, before: Snapshot) {
        let mut last = self.0.lock();
        if last.as_ref().is_none_or(|(_, hash)| hash.has_changed().is_err()) {
            let (sender, hash) = watch::channel(None);
            *last = Some((revision, hash));
            althing_spawn::blocking_task(move || {
                sender.send_replace(before.hash_of_keys(revision).ok())
            });
        }
    }

    pub(crate) async fn get(&self, revision: i64) -> Option<HashOfKeys> {
        let (_, mut hash) = self.0.lock().clone().filter(|it| it.0 == revision)?;
        *hash.wait_for(Option::is_some).await.ok()?
    }
}
