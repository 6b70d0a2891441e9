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

/// What the data folder gives back.
pub(crate) struct Memory {
    pub(crate) opened: Opened<RealDisk>,
    pub(crate) restart: RecoveredState,
    pub(crate) keyspace: Keyspace,
    /// The folder remembers a longer loyalty than the settings ask for.
    pub(crate) outgrown: Option<OutgrownLoyalty>,
    /// What the other members have said that they hold.
    pub(crate) recollection: Recollection,
}

/// What an earlier run promised to leaders, with other settings, and what is promised now. It is
/// to be remembered until its time is through.
pub(crate) struct OutgrownLoyalty {
    disk: RealDisk,
    earlier: Duration,
    present: Duration,
}

impl OutgrownLoyalty {
    /// Waits until the earlier promise is over, and forgets it.
    pub(crate) async fn forget(self) {
        tokio::time::sleep(self.earlier).await;
        let Self { disk, present, .. } = self;
        let forget = move || Store::save_lease_promise(&disk, present);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(forget).await {
            // Then the next start waits as this one did.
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

/// For how long an earlier run may have promised a leader to help nobody else to lead. What this
/// run will promise is remembered before it can: the next one may have other settings.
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

/// Whose data folder it is.
pub(crate) fn identity(settings: &Settings, whose: Membership) -> Identity {
    let Membership { cluster, node } = whose;
    Identity { cluster, node, protocol: settings.consensus.name().to_owned() }
}

/// Who this node is, if it has a memory of it.
pub(crate) fn known_membership(
    settings: &Settings,
    disk: &RealDisk,
) -> Result<Option<Membership>, NodeError> {
    let found = Store::identity(disk).map_err(NodeError::Open)?;
    let Some(Identity { cluster, node, .. }) = found else { return Ok(None) };
    if settings.join.is_empty() {
        // Whether the folder is of that one is found out when it is opened.
        let backup = Store::restored_from(disk).map_err(NodeError::Open)?;
        return Ok(Some(settings.membership(backup)));
    }
    // With whom it founded the cluster stands in its settings, and perhaps nowhere else.
    match node == settings.node_id(&settings.name) {
        true => Err(NodeError::Founder(node)),
        false => Ok(Some(Membership { cluster, node })),
    }
}

/// The members that the cluster was founded with, unless this node joins it.
pub(crate) fn founding(settings: &Settings) -> Configuration {
    let members = settings.members.iter().map(|member| settings.node_id(&member.name));
    Configuration::of(members).with_write_quorum(settings.write_quorum)
}
