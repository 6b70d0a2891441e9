//! Recovers a node's state from its data folder at startup.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_consensus::RecoveredState;
use althing_core::{Configuration, Entry, Index, LogId, Payload};
use althing_storage::{
    CommitMark, Identity, OpenError, OpenedStore, Options, RealDisk, SnapshotError, Store,
};

use crate::runtime::application::Application;
use crate::runtime::cluster_identity::IdentityTracker;
use crate::runtime::peer_positions::PeerPositionTracker;
use crate::runtime::peers::NodeIdentity;
use crate::runtime::restore::STAGING_FOLDER;
use crate::runtime::settings::Settings;
use crate::runtime::succession::{self, Predecessors};
use crate::runtime::{NodeError, random};

/// The state recovered from the data folder.
pub struct RecoveredNode {
    pub(crate) opened: OpenedStore<RealDisk>,
    pub(crate) replica_state: RecoveredState,
    /// The index up to which the log is known to be committed.
    pub committed: Index,
    pub(crate) commit_mark: Option<CommitMark<RealDisk>>,
    /// Set if the stored lease promise is longer than the current settings require.
    pub(crate) stale_promise: Option<StaleLeasePromise>,
    /// The stored log positions of the peers.
    pub(crate) peer_positions: Arc<PeerPositionTracker>,
    pub(crate) cluster_identity: Arc<IdentityTracker>,
    pub(crate) predecessors: Predecessors,
    /// Whether it is the only member of a cluster that has never served.
    pub(crate) is_new_and_alone: bool,
    pub(crate) is_alone: bool,
    /// Where to look for another cluster while the node is alone.
    pub(crate) former_peers: Vec<String>,
}

/// A lease promise from an earlier run that is longer than the current one. It must stay on disk
/// until it has expired.
pub(crate) struct StaleLeasePromise {
    disk: RealDisk,
    earlier: Duration,
    current: Duration,
}

impl StaleLeasePromise {
    /// Waits until the earlier promise has expired, then stores the current, shorter one.
    pub(crate) async fn shorten_after_expiry(self) {
        tokio::time::sleep(self.earlier).await;
        let Self { disk, current, .. } = self;
        let save = move || Store::save_lease_promise(&disk, current);
        if let Ok(Err(error)) = althing_spawn::blocking_task(save).await {
            // This is safe: the next start only waits for the longer promise again.
            tracing::debug!("cannot shorten the stored lease promise: {error}");
        }
    }
}

impl RecoveredNode {
    pub fn recover<A: Application>(
        settings: &Settings,
        disk: RealDisk,
        node_identity: NodeIdentity,
        factory: &A::Factory,
    ) -> Result<(Self, A::State), NodeError> {
        let mut opened = Store::open(
            disk.clone(),
            expected_store_identity(settings, node_identity),
            Options::default(),
            random(),
        )
        .map_err(NodeError::Open)?;
        let (no_vote_for, stale_promise) = load_and_extend_lease_promise(settings, &disk)?;

        if let Some(torn) = &opened.recovered.torn {
            tracing::warn!(
                "truncated a torn, unacknowledged write at {}:{}",
                torn.file,
                torn.offset
            );
        }

        let (begin, configuration, state) = match opened.snapshot {
            Some(id) => {
                let state =
                    A::restore(factory, &opened.snapshots, id).map_err(NodeError::Snapshot)?;
                let configuration = opened.snapshots.configuration(id);
                let failed = |error: SnapshotError| NodeError::Snapshot(error.to_string());
                (id, configuration.map_err(failed)?, state)
            }
            None => {
                let state = A::initial(factory).map_err(NodeError::Snapshot)?;
                (LogId::ZERO, initial_configuration(settings), state)
            }
        };

        let mut entries = std::mem::take(&mut opened.recovered.entries);
        entries.retain(|entry| entry.id.index > begin.index);
        let promise = opened.recovered.promise;
        let mut acceptances = std::mem::take(&mut opened.recovered.acceptances);
        acceptances.compact_to(begin.index);
        let replica_state =
            RecoveredState { promise, configuration, begin, entries, acceptances, no_vote_for };

        let is_alone = has_one_member(&replica_state);
        if settings.expects_peers && is_alone && is_restored_alone(settings, &disk)? {
            return Err(NodeError::RestoredAlone);
        }

        // A restore leaves a snapshot without members.
        let has_log = !replica_state.entries.is_empty() || A::has_started_members(&state);
        let cluster_identity = if opened.is_new {
            IdentityTracker::create(disk.clone(), has_log)
        } else {
            IdentityTracker::load_or_create(disk.clone(), has_log)
        };

        let last = replica_state.entries.last().map_or(begin, |entry| entry.id).index;
        // A copy of a running node's folder can have a mark that is newer than its log.
        let committed =
            Some(CommitMark::read(&disk)).filter(|mark| *mark <= last).unwrap_or_default();
        let commit_mark = CommitMark::open(&disk, committed).ok();

        let cluster_identity = Arc::new(cluster_identity);
        let peer_positions = Arc::new(PeerPositionTracker::load(disk));
        if let Err(error) = settings.with_recorded_names().save_initial() {
            // A node with a full disk must still start.
            tracing::warn!("cannot record the initial settings in the data folder: {error}");
        }

        Ok((
            Self {
                opened,
                replica_state,
                committed,
                commit_mark,
                stale_promise,
                peer_positions,
                cluster_identity,
                predecessors: Predecessors::load(&settings.data),
                is_new_and_alone: is_alone && !has_log,
                is_alone,
                former_peers: Vec::new(),
            },
            state,
        ))
    }

    /// Returns the entries that are not known to be committed.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &Entry> {
        self.replica_state.entries.iter().filter(|entry| entry.id.index > self.committed)
    }
}

/// Returns whether the node was restored as a cluster of one, and has no other member by now.
fn is_restored_alone(settings: &Settings, disk: &RealDisk) -> Result<bool, NodeError> {
    Ok(settings.members.len() == 1
        && Store::restored_from(disk).map_err(NodeError::Open)?.is_some())
}

fn has_one_member(state: &RecoveredState) -> bool {
    let logged = state.entries.iter().rev().find_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some(&**configuration),
        _ => None,
    });
    logged.unwrap_or(&state.configuration).members().count() == 1
}

/// Returns how long an earlier run may have promised a leader not to vote for another node. A
/// longer promise of this run is stored before it is made, because the next run may have different
/// settings.
fn load_and_extend_lease_promise(
    settings: &Settings,
    disk: &RealDisk,
) -> Result<(Duration, Option<StaleLeasePromise>), NodeError> {
    let earlier = Store::lease_promise(disk).map_err(NodeError::Open)?;
    let current = settings.lease_drift.map_or(Duration::ZERO, |_| settings.election_timeout);
    if current > earlier {
        let kept = Store::save_lease_promise(disk, current);
        kept.map_err(|error| NodeError::Open(OpenError::Disk(error)))?;
    }

    let stale_promise = current < earlier;
    let stale_promise =
        stale_promise.then(|| StaleLeasePromise { disk: disk.clone(), earlier, current });
    Ok((earlier, stale_promise))
}

/// Returns the identity that the data folder of this node must have.
pub(crate) fn expected_store_identity(
    settings: &Settings,
    node_identity: NodeIdentity,
) -> Identity {
    let NodeIdentity { cluster, node } = node_identity;
    Identity { cluster, node, protocol: settings.consensus.name().to_owned() }
}

/// Returns the cluster and member ID of this node, or `None` if the data folder is new.
pub fn recover_identity(
    settings: &Settings,
    disk: &RealDisk,
) -> Result<Option<NodeIdentity>, NodeError> {
    let found = Store::identity(disk).map_err(NodeError::Open)?;
    let staging = disk.path().join(STAGING_FOLDER);
    if found.is_none() && settings.join.is_empty() && staging.exists() {
        return Err(NodeError::Start(io::Error::other(format!(
            "a restore has not finished; repeat it, or delete {} to start without data",
            staging.display()
        ))));
    }

    let Some(Identity { cluster, node, .. }) = found else { return Ok(None) };
    if succession::is_removed(disk.path()) {
        succession::log_removal("the data folder records that this node was removed");
        return Err(NodeError::Removed);
    }

    if settings.join.is_empty() {
        // Opening the store later verifies that the folder has this identity.
        let backup = Store::restored_from(disk).map_err(NodeError::Open)?;
        let expected = settings.identity(backup);
        if backup.is_none() && expected.cluster != cluster && are_settings_recorded(settings) {
            return Err(NodeError::Open(Store::restored_from_is_missing()));
        }
        return Ok(Some(expected));
    }

    // An initial member must not start with `join`: its initial configuration may exist only in its
    // settings.
    if node == settings.node_id(&settings.name) {
        Err(NodeError::InitialMemberCannotJoin(node))
    } else {
        Ok(Some(NodeIdentity { cluster, node }))
    }
}

/// Opens the folder of a stopped node. Returns `None` if it is no data folder.
pub fn open_stopped(folder: &Path) -> Result<Option<OpenedStore<RealDisk>>, OpenError> {
    if !folder.is_dir() {
        return Ok(None);
    }
    let disk = RealDisk::open(folder)?;
    let identity = Store::identity(&disk)?;
    identity.map(|identity| Store::open(disk, identity, Options::default(), random())).transpose()
}

/// Returns whether the data folder records that it was created with these settings.
fn are_settings_recorded(settings: &Settings) -> bool {
    let mut recorded = settings.clone();
    recorded.load_initial().unwrap_or(false) && recorded.cluster_id() == settings.cluster_id()
}

/// Returns the initial configuration from the settings. It is empty for a node that joins.
pub(crate) fn initial_configuration(settings: &Settings) -> Configuration {
    let members = settings.members.iter().map(|member| settings.node_id(&member.name));
    Configuration::of(members).with_write_quorum(settings.write_quorum)
}
