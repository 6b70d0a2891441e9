//! The keyspace in a snapshot.

use std::io;

use althing_core::LogId;
use althing_keyspace::{Keyspace, Snapshot, SnapshotDecoder};
use althing_replication::runtime::pace::Pace;
use althing_replication::runtime::{Frozen, Sink};
use althing_storage::{RealDisk, SnapshotError, SnapshotStore};

pub(super) struct FrozenKeyspace(pub(super) Snapshot);

impl Frozen for FrozenKeyspace {
    fn write(self: Box<Self>, _: &Pace, mut sink: Sink<'_>) -> io::Result<()> {
        self.0.write(&mut sink)
    }

    fn hash(self: Box<Self>) -> Option<u64> {
        Some(self.0.hash())
    }
}

/// Reads a stored snapshot into a keyspace.
///
/// # Errors
/// Fails if the file is damaged or does not contain the state at `id`.
pub(crate) fn restore(store: &SnapshotStore<RealDisk>, id: LogId) -> Result<Keyspace, String> {
    let failed = |error: SnapshotError| error.to_string();
    let mut restore = SnapshotDecoder::new();
    let mut reader = store.read(id).map_err(failed)?;
    while let Some(block) = reader.next_block().map_err(failed)? {
        restore.feed(block).map_err(|error| format!("snapshot {id}: {error}"))?;
    }
    if restore.is_blank() {
        // The snapshots of the witness contain no state.
        let mut blank = Keyspace::new();
        blank.skip_entry(id.index);
        return Ok(blank);
    }
    let keyspace = restore.finish().map_err(|error| format!("snapshot {id}: {error}"))?;
    if keyspace.applied() != id.index {
        return Err(format!("snapshot {id} contains the state at index {}", keyspace.applied()));
    }
    Ok(keyspace)
}
