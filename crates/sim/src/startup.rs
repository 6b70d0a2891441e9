//! Recovers a node's state from its simulated disk.

use std::time::Duration;

use althing_consensus::RecoveredState;
use althing_core::{ClusterId, Configuration, Entry, Index, LogId};
use althing_keyspace::{Keyspace, SnapshotDecoder};
use althing_storage::{
    Identity, OpenError, OpenedStore, Options as StorageOptions, SnapshotStore, Store,
};

use crate::coverage::Mark;
use crate::disk::SimDisk;
use crate::invariants::Invariant;
use crate::server::FatalError;
use crate::shared::Shared;
use crate::{Protocol, ServerBug};

/// The recovered state of a node whose simulated startup time has not passed yet.
pub(crate) struct Startup {
    pub(crate) opened: OpenedStore<SimDisk>,
    pub(crate) keyspace: Keyspace,
    pub(crate) restart: RecoveredState,
    /// Whether lease reads are enabled until the next restart.
    pub(crate) uses_lease_reads: bool,
    /// Whether the disk was corrupted.
    pub(crate) is_corrupted: bool,
}

impl Startup {
    /// Returns the index of the last log entry.
    pub(crate) fn last_index(&self) -> Index {
        self.restart.entries.last().map_or(self.restart.begin, |entry| entry.id).index
    }

    /// Opens a node's store.
    pub(crate) fn open<P: Protocol>(
        shared: &mut Shared,
        protocol: &P,
        node: usize,
        disk: &SimDisk,
    ) -> Result<Self, FatalError> {
        let is_corrupted = shared.is_corrupted[node];
        let identity = Identity {
            cluster: ClusterId(1),
            node: shared.ids[node],
            protocol: protocol.name().into(),
        };
        let segment_size = shared.profile.sizes.segment_bytes;
        let options = StorageOptions { segment_size, first_segment_size: segment_size };
        let seed = shared.random.next_u64();
        let fatal = |shared: &mut Shared, why: String| {
            if is_corrupted {
                return FatalError::Corruption;
            }
            let detail = format!("{} cannot start: {why}", shared.ids[node]);
            shared.checker.report(Invariant::Recovery, detail);
            FatalError::Violation
        };
        let opened = match Store::open(disk.clone(), identity, options, seed) {
            Ok(opened) => opened,
            Err(OpenError::Disk(error)) if !is_corrupted => return Err(error.into()),
            Err(error) => return Err(fatal(shared, error.to_string())),
        };
        let (keyspace, configuration) = match opened.snapshot {
            None => (Keyspace::new(), shared.initial_configuration_of(node)),
            Some(id) => match read_snapshot(&opened.snapshots, id) {
                Ok(restored) => restored,
                Err(why) => return Err(fatal(shared, why)),
            },
        };
        let begin = opened.snapshot.unwrap_or(LogId::ZERO);
        let entries: Vec<Entry> = opened
            .recovered
            .entries
            .iter()
            .filter(|entry| entry.id.index > begin.index)
            .cloned()
            .collect();
        let promise = opened.recovered.promise;
        let mut acceptances = opened.recovered.acceptances.clone();
        acceptances.compact_to(begin.index);
        let uses_lease_reads = shared.draw_uses_lease_reads(node);
        let no_vote_for = match recover_and_extend_lease_promise(shared, disk, uses_lease_reads) {
            Ok(no_vote_for) => no_vote_for,
            Err(OpenError::Disk(error)) if !is_corrupted => return Err(error.into()),
            Err(error) => return Err(fatal(shared, error.to_string())),
        };
        let restart =
            RecoveredState { promise, configuration, begin, entries, acceptances, no_vote_for };
        mark_startup_coverage(shared, &opened);
        if is_corrupted {
            shared.mark(Mark::DamageHarmless);
        }
        Ok(Self { opened, keyspace, restart, uses_lease_reads, is_corrupted })
    }
}

/// Returns the duration of the lease promise that the node may have made before the restart. Like
/// the real node, stores the new duration before making any new promise.
fn recover_and_extend_lease_promise(
    shared: &mut Shared,
    disk: &SimDisk,
    uses_lease_reads: bool,
) -> Result<Duration, OpenError> {
    if !shared.profile.has_lease_reads {
        return Ok(Duration::ZERO);
    }
    let earlier = Store::lease_promise(disk)?;
    let election_timeout = shared.profile.timing.election_timeout;
    if uses_lease_reads && earlier < election_timeout {
        Store::save_lease_promise(disk, election_timeout)?;
    }
    if !uses_lease_reads && earlier > Duration::ZERO {
        shared.mark(Mark::LoyaltyOutgrown);
    }
    if shared.is_planted(ServerBug::ForgetsLoyalty) {
        return Ok(Duration::ZERO);
    }
    Ok(earlier)
}

fn mark_startup_coverage(shared: &mut Shared, opened: &OpenedStore<SimDisk>) {
    shared.mark(if opened.is_new { Mark::FirstStart } else { Mark::Restart });
    if opened.snapshot.is_some() {
        shared.mark(Mark::SnapshotRestored);
    }
    if opened.recovered.torn.is_some() {
        shared.mark(Mark::TornTailCut);
    }
}

/// Reads the keyspace and the configuration from a snapshot.
pub(crate) fn read_snapshot(
    snapshots: &SnapshotStore<SimDisk>,
    id: LogId,
) -> Result<(Keyspace, Configuration), String> {
    let configuration = snapshots.configuration(id).map_err(|error| error.to_string())?;
    let mut reader = snapshots.read(id).map_err(|error| error.to_string())?;
    let mut restore = SnapshotDecoder::new();
    while let Some(block) = reader.next_block().map_err(|error| error.to_string())? {
        restore.feed(block).map_err(|error| error.to_string())?;
    }
    if restore.is_blank() {
        let mut blank = Keyspace::new();
        blank.skip_entry(id.index);
        return Ok((blank, configuration));
    }
    let keyspace = restore.finish().map_err(|error| error.to_string())?;
    if keyspace.applied() != id.index {
        return Err(format!("the snapshot at {id} holds the state at {}", keyspace.applied()));
    }
    Ok((keyspace, configuration))
}
