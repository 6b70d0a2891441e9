//! Keeps the record by which this node recognizes its cluster. The rules are in
//! [`althing_storage::recognition`].

use std::sync::Arc;
use std::time::Duration;

use althing_core::{ClusterIdentity, NodeId};
use althing_storage::RealDisk;
use althing_storage::recognition::{IdentityRecord, Introduction};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::runtime::handle::{Handle, Shared};
use crate::runtime::succession;

/// The pause after a failed save.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct IdentityTracker {
    disk: RealDisk,
    /// Its identity is on disk. What it says about the peers may not be yet.
    record: watch::Sender<IdentityRecord>,
}

impl IdentityTracker {
    /// Starts a new record. `has_log` says that the node has run on this folder before.
    pub(crate) fn create(disk: RealDisk, has_log: bool) -> Self {
        let record = IdentityRecord::new(has_log);
        if let Err(error) = record.save(&disk) {
            // A node with a full disk must still start.
            tracing::warn!("cannot create the record of the cluster identity: {error}");
        }
        Self { disk, record: watch::Sender::new(record) }
    }

    /// Loads the record. A damaged one is replaced, because the log has the identity too.
    pub(crate) fn load_or_create(disk: RealDisk, has_log: bool) -> Self {
        match IdentityRecord::load(&disk) {
            Ok(Some(record)) => return Self { disk, record: watch::Sender::new(record) },
            Ok(None) => {}
            Err(error) => tracing::warn!("replacing the record of the cluster identity: {error}"),
        }
        Self::create(disk, has_log)
    }

    /// Returns what this node says to `peer` in a handshake.
    pub(crate) fn introduction_for(&self, peer: NodeId, shared: &Shared) -> Introduction {
        let membership = shared.membership();
        // The witness does not see which members have published themselves.
        let is_known = membership.was_added(peer)
            || shared.is_witness()
            || shared.started_members().contains_key(&peer);
        self.record.borrow().introduce(peer, &membership.current, is_known)
    }

    /// Records an accepted peer, and the identity that it has stored.
    pub(crate) fn record_peer(&self, peer: NodeId, stored: Option<ClusterIdentity>) {
        self.record.send_modify(|record| record.meet(peer, stored));
    }

    /// See [`IdentityRecord::contradicts`].
    pub(crate) fn contradicts(&self, stored: Option<ClusterIdentity>) -> bool {
        self.record.borrow().contradicts(stored)
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.record.borrow().identity().is_some()
    }

    /// Blocks for a sync, because the node is about to stop.
    pub(crate) fn record_removal(&self, by: NodeId) {
        if let Err(error) = succession::record_removal(self.disk.path(), by) {
            tracing::warn!("cannot record the removal, so do not start this node again: {error}");
        }
    }

    /// Waits until the identity is on disk.
    pub(crate) async fn wait_until_stored(&self) -> ClusterIdentity {
        let mut changes = self.record.subscribe();
        let record = changes.wait_for(|record| record.identity().is_some()).await;
        record.ok().and_then(|record| record.identity()).expect("the sender outlives the wait")
    }

    /// Saves each change once the log has an identity, until dropped.
    pub(crate) async fn persist_changes(self: Arc<Self>, handle: Handle) {
        let mut membership = handle.subscribe_membership();
        let mut changes = self.record.subscribe();
        let mut saved = None;
        loop {
            let view = membership.borrow_and_update().clone();
            self.record.send_modify(|record| {
                for member in handle.shared.started_members().keys() {
                    if view.contains(*member) {
                        record.meet(*member, None);
                    }
                }
                record.forget_removed(&view.committed);
            });

            let mut record = changes.borrow_and_update().clone();
            if let Some(identity) = view.committed.identity() {
                record.commit(identity);
            }

            if view.current.identity().is_some() && saved.as_ref() != Some(&record) {
                if let Err(error) = self.save(record.clone()).await {
                    tracing::warn!("cannot save the cluster identity: {error}");
                    sleep(SAVE_RETRY_DELAY).await;
                    continue;
                }
                let earlier = saved.as_ref().and_then(IdentityRecord::identity);
                if let Some(identity) = record.identity().filter(|_| earlier.is_none()) {
                    self.record.send_modify(|record| record.commit(identity));
                    tracing::info!("the cluster identity is {identity}");
                }
                saved = Some(record);
            }
            // This task keeps both senders alive.
            tokio::select! {
                _ = membership.changed() => {}
                _ = changes.changed() => {}
            }
        }
    }

    async fn save(&self, record: IdentityRecord) -> Result<(), String> {
        let disk = self.disk.clone();
        let saved = althing_spawn::blocking_task(move || record.save(&disk)).await;
        saved.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

/// Returns the error text for a peer with another cluster identity.
pub(crate) fn mismatch_message(ours: Introduction, theirs: Introduction) -> String {
    let show = |side: Introduction| {
        side.identity().map_or_else(|| "none".to_owned(), |identity| identity.to_string())
    };
    format!(
        "cluster identity mismatch: this node has {} and the peer has {}; check that the address \
         does not lead to another cluster, and that neither node has lost its data or was restored",
        show(ours),
        show(theirs)
    )
}
