//! Recovers a node's state from its data folder at startup.

use std::time::Duration;

use althing_consensus::RecoveredState;
use althing_core::{Configuration, LogId};
use althing_keyspace::Keyspace;
use althing_storage::{Identity, OpenError, Opened, Options, RealDisk, SnapshotError, Store};

use crate::node::{NodeError, random};
use crate::peers::Membership;
use crate::recollection::Recollection;
use crate::settings::Settings;
use crate::snapshots;

/// The state recovered from the data folder.
pub(crate) struct Memory {
    pub(crate) opened: Opened<RealDisk>,
    pub(crate) restart: RecoveredState,
    pub(crate) keyspace: Keyspace,
    /// Set if the stored lease promise is longer than the current settings require.
    pub(crate) outgrown: Option<OutgrownLoyalty>,
    /// The stored log positions of the peers.
    pub(crate) recollection: Recollection,
}

/// A lease promise from an earlier run that is longer than the current one. It must stay on disk
/// until it has expired.
pub(crate) struct OutgrownLoyalty {
    disk: RealDisk,
    earlier: Duration,
    present: Duration,
}

impl OutgrownLoyalty {
    /// Waits until the earlier promise has expired, then stores the current, shorter one.
    pub(crate) async fn forget(self) {
        tokio::time::sleep(self.earlier).await;
        let Self { disk, present, .. } = self;
        let forget = move || Store::save_lease_promise(&disk, present);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(forget).await {
            // This is safe: the next start only waits for the longer promise again.
            tracing::debug!("cannot shorten the stored lease promise: {error}");
        }
    }
}

impl Memory {
    pub(crate) fn recover(
        settings: &Settings,
        disk: RealDisk,
        whose: Membership,
    ) -> Result<Self, NodeError> {
        let mut opened =
            Store::open(disk.clone(), identity(settings, whose), Options::default(), random())
                .map_err(NodeError::Open)?;
        let (no_vote_for, outgrown) = lease_promise(settings, &disk)?;
        if let Some(torn) = &opened.recovered.torn {
            tracing::warn!(
                "truncated a torn, unacknowledged write at {}:{}",
                torn.file,
                torn.offset
            );
        }
        let (begin, configuration, keyspace) = match opened.snapshot {
            Some(id) => {
                let keyspace =
                    snapshots::restore(&opened.snapshots, id).map_err(NodeError::Snapshot)?;
                let configuration = opened.snapshots.configuration(id);
                let told = |error: SnapshotError| NodeError::Snapshot(error.to_string());
                (id, configuration.map_err(told)?, keyspace)
            }
            None => (LogId::ZERO, None, Keyspace::new()),
        };
        let mut entries = std::mem::take(&mut opened.recovered.entries);
        entries.retain(|entry| entry.id.index > begin.index);
        let configuration = configuration.unwrap_or_else(|| founding(settings));
        let promise = opened.recovered.promise;
        let mut acceptances = std::mem::take(&mut opened.recovered.acceptances);
        acceptances.begin_after(begin.index);
        let restart =
            RecoveredState { promise, configuration, begin, entries, acceptances, no_vote_for };
        let recollection = Recollection::of(disk);
        Ok(Self { opened, restart, keyspace, outgrown, recollection })
    }
}

/// Returns how long an earlier run may have promised a leader not to vote for another node. A
/// longer promise of this run is stored before it is made, because the next run may have different
/// settings.
fn lease_promise(
    settings: &Settings,
    disk: &RealDisk,
) -> Result<(Duration, Option<OutgrownLoyalty>), NodeError> {
    let earlier = Store::lease_promise(disk).map_err(NodeError::Open)?;
    let present = settings.lease_drift.map_or(Duration::ZERO, |_| settings.election_timeout);
    if present > earlier {
        let kept = Store::save_lease_promise(disk, present);
        kept.map_err(|error| NodeError::Open(OpenError::Disk(error)))?;
    }
    let outgrown = present < earlier;
    let outgrown = outgrown.then(|| OutgrownLoyalty { disk: disk.clone(), earlier, present });
    Ok((earlier, outgrown))
}

/// Returns the identity that the data folder of this node must have.
pub(crate) fn identity(settings: &Settings, whose: Membership) -> Identity {
    let Membership { cluster, node } = whose;
    Identity { cluster, node, protocol: settings.consensus.name().to_owned() }
}

/// Returns the cluster and member ID of this node, or `None` if the data folder is new.
pub(crate) fn known_membership(
    settings: &Settings,
    disk: &RealDisk,
) -> Result<Option<Membership>, NodeError> {
    let found = Store::identity(disk).map_err(NodeError::Open)?;
    let Some(Identity { cluster, node, .. }) = found else { return Ok(None) };
    if settings.join.is_empty() {
        // Opening the store later verifies that the folder has this identity.
        let backup = Store::restored_from(disk).map_err(NodeError::Open)?;
        return Ok(Some(settings.membership(backup)));
    }
    // An initial member must not start with `join`: its initial configuration may exist only in its
    // settings.
    match node == settings.node_id(&settings.name) {
        true => Err(NodeError::Founder(node)),
        false => Ok(Some(Membership { cluster, node })),
    }
}

/// Returns the initial configuration from the settings. It is empty for a node that joins.
pub(crate) fn founding(settings: &Settings) -> Configuration {
    let members = settings.members.iter().map(|member| settings.node_id(&member.name));
    Configuration::of(members).with_write_quorum(settings.write_quorum)
}
