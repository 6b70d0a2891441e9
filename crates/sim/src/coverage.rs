//! Counts which faults and recovery paths a run exercised.

use std::fmt;

use crate::Fault;

/// A coverage mark: an injected fault or a code path that a run can hit.
///
/// The variant names, split into words, are keys in the JSON report and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// A message was lost.
    MessageLost,
    /// A message was delivered twice.
    MessageDuplicated,
    /// A message arrived after a later one on the same link.
    MessageReordered,
    /// A message was dropped because its link was cut.
    MessageCut,
    /// A symmetric network partition started.
    Partition,
    /// An asymmetric network partition started.
    PartitionOneWay,
    /// A node lost power.
    PowerLoss,
    /// All nodes lost power simultaneously.
    PowerLossOfAll,
    /// A process crashed.
    ProcessDeath,
    /// A node crashed during a log write.
    DeathDuringWrite,
    /// A node crashed during startup.
    DeathDuringStart,
    /// A power loss kept some unsynced sectors of a file and lost others.
    TornWrite,
    /// A process was paused.
    Pause,
    /// A node's disk became slow.
    SlowDisk,
    /// A node stopped because its disk was full.
    DiskFull,
    /// A node stopped because of an I/O error.
    DiskFailed,
    /// A node's clock drifted by more than one percent.
    ClockDrift,
    /// A node's clock jumped forward.
    ClockJump,
    /// A node started to process all events with a delay.
    SlowNode,
    /// Bits on a disk flipped.
    BitRot,
    /// A block was written to the wrong location.
    MisdirectedWrite,
    /// A synced block was lost.
    StaleBlock,
    /// A file was truncated or deleted.
    LostFile,
    /// A disk was lost, which removed its node permanently.
    LostDisk,
    /// A disk was replaced with an old copy.
    OldCopy,
    /// A node was restarted with a newer version.
    Upgrade,
    /// Extra clients overloaded the cluster.
    Overload,
    /// A node started with an empty disk.
    FirstStart,
    /// A node restarted.
    Restart,
    /// A node could not open its store because of a full or failing disk, and retried later.
    StartFailed,
    /// Recovery truncated an incomplete write at the end of the log.
    TornTailCut,
    /// A node restored its state from a snapshot when it started.
    SnapshotRestored,
    /// A node took a snapshot.
    SnapshotTaken,
    /// A snapshot chunk was sent.
    SnapshotChunkSent,
    /// A snapshot to be sent was already deleted.
    SnapshotGone,
    /// A node crashed while receiving a snapshot.
    SnapshotInterrupted,
    /// A node installed a snapshot from the leader.
    SnapshotInstalled,
    /// A follower's conflicting entries were replaced by the leader's.
    ConflictTruncated,
    /// A follower forwarded a proposal to the leader.
    ProposalForwarded,
    /// A proposal was refused, locally or by the leader.
    ProposalRefused,
    /// A later leader's first entry showed that a proposal was lost.
    ProposalLost,
    /// A follower forwarded a read to the leader.
    ReadForwarded,
    /// A read was refused because no leader was known.
    ReadRefused,
    /// A deposed leader refused its pending reads.
    ReadDeposed,
    /// A running leader stepped down.
    LeaderDeposed,
    /// A client request timed out.
    ClientTimeout,
    /// The comparison of a compare-and-swap failed.
    SwapKept,
    /// The keyspace was compacted.
    Compacted,
    /// A minority was chosen to stay down after the fault phase.
    MinorityLeftDown,
    /// A change of voters through joint consensus started.
    JointBegun,
    /// One change added a voter and removed another.
    MemberReplaced,
    /// A learner was added.
    LearnerAdded,
    /// A learner became a voter.
    LearnerPromoted,
    /// A promotion was refused because the learner was too far behind.
    LearnerBehind,
    /// A learner was removed.
    LearnerRemoved,
    /// A member's metadata was changed.
    CardChanged,
    /// A membership change was refused because another change or a transfer was in progress.
    ChangeUnderWay,
    /// A membership change was refused because the leader was only just elected.
    ChangeTooEarly,
    /// A membership change was refused because the node was not the leader.
    ChangeNotHere,
    /// Adding a node was refused because its ID belonged to a removed member.
    RemovedNameRefused,
    /// A leader stepped down after committing its own removal.
    LeaderRemovedItself,
    /// A node learned of its removal from a peer instead of its log.
    RemovalLearned,
    /// A configuration was reverted because its entry was truncated.
    ConfigurationTakenBack,
    /// A node recovered a changed configuration from its disk.
    ConfigurationRecovered,
    /// A node learned a new configuration from a snapshot.
    ConfigurationInstalled,
    /// A leader was elected during joint consensus.
    JointLedOn,
    /// A node crashed during joint consensus.
    DeathInJoint,
    /// A leadership transfer started.
    TransferBegun,
    /// A leadership transfer completed.
    TransferDone,
    /// A leadership transfer was abandoned.
    TransferAbandoned,
    /// A leader transferred the leadership unprompted, because its disk had stalled.
    StalledLeaderLeft,
    /// A request for a leadership transfer was refused.
    TransferRefused,
    /// A node detected disk corruption and stopped or refused to start.
    DamageFound,
    /// A node started on a corrupted disk without having lost anything.
    DamageHarmless,
    /// The peers rejected a node that started from an old copy of its disk.
    OldCopyRefused,
    /// A message from a node with a different version was dropped.
    VersionRefused,
    /// A received snapshot was corrupt and was rejected.
    SnapshotRefused,
    /// Too many disks were lost for a quorum, so the cluster correctly stopped making progress.
    QuorumLost,
    /// The cluster was bootstrapped with an explicit write quorum.
    OtherQuorums,
    /// The cluster was bootstrapped with a witness.
    Witness,
    /// A witness was added.
    WitnessAdded,
    /// An entry was committed by a quorum that needed the witness.
    WitnessNeeded,
    /// A witness installed a snapshot header.
    HeadInstalled,
    /// The cluster stalled because the only full copy of a committed entry was unavailable.
    DiskAwaited,
    /// A node with a stored lease promise restarted with lease reads disabled.
    LoyaltyOutgrown,
    /// A watch resumed on another node.
    WatchResumed,
    /// A watch failed because its next revision was compacted.
    WatchCompacted,
    /// A lease grant or keep-alive was acknowledged.
    LeaseHeld,
    /// A lease checkpoint was applied.
    LeaseNoted,
    /// A lease expired.
    LeaseEnded,
}

impl Mark {
    /// All marks in declaration order.
    pub const ALL: [Self; 90] = [
        Self::MessageLost,
        Self::MessageDuplicated,
        Self::MessageReordered,
        Self::MessageCut,
        Self::Partition,
        Self::PartitionOneWay,
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::ProcessDeath,
        Self::DeathDuringWrite,
        Self::DeathDuringStart,
        Self::TornWrite,
        Self::Pause,
        Self::SlowDisk,
        Self::DiskFull,
        Self::DiskFailed,
        Self::ClockDrift,
        Self::ClockJump,
        Self::SlowNode,
        Self::BitRot,
        Self::MisdirectedWrite,
        Self::StaleBlock,
        Self::LostFile,
        Self::LostDisk,
        Self::OldCopy,
        Self::Upgrade,
        Self::Overload,
        Self::FirstStart,
        Self::Restart,
        Self::StartFailed,
        Self::TornTailCut,
        Self::SnapshotRestored,
        Self::SnapshotTaken,
        Self::SnapshotChunkSent,
        Self::SnapshotGone,
        Self::SnapshotInterrupted,
        Self::SnapshotInstalled,
        Self::ConflictTruncated,
        Self::ProposalForwarded,
        Self::ProposalRefused,
        Self::ProposalLost,
        Self::ReadForwarded,
        Self::ReadRefused,
        Self::ReadDeposed,
        Self::LeaderDeposed,
        Self::ClientTimeout,
        Self::SwapKept,
        Self::Compacted,
        Self::MinorityLeftDown,
        Self::JointBegun,
        Self::MemberReplaced,
        Self::LearnerAdded,
        Self::LearnerPromoted,
        Self::LearnerBehind,
        Self::LearnerRemoved,
        Self::CardChanged,
        Self::ChangeUnderWay,
        Self::ChangeTooEarly,
        Self::ChangeNotHere,
        Self::RemovedNameRefused,
        Self::LeaderRemovedItself,
        Self::RemovalLearned,
        Self::ConfigurationTakenBack,
        Self::ConfigurationRecovered,
        Self::ConfigurationInstalled,
        Self::JointLedOn,
        Self::DeathInJoint,
        Self::TransferBegun,
        Self::TransferDone,
        Self::TransferAbandoned,
        Self::StalledLeaderLeft,
        Self::TransferRefused,
        Self::DamageFound,
        Self::DamageHarmless,
        Self::OldCopyRefused,
        Self::VersionRefused,
        Self::SnapshotRefused,
        Self::QuorumLost,
        Self::OtherQuorums,
        Self::Witness,
        Self::WitnessAdded,
        Self::WitnessNeeded,
        Self::HeadInstalled,
        Self::DiskAwaited,
        Self::LoyaltyOutgrown,
        Self::WatchResumed,
        Self::WatchCompacted,
        Self::LeaseHeld,
        Self::LeaseNoted,
        Self::LeaseEnded,
    ];

    /// Returns the fault class that causes this mark, or `None` for a code path.
    pub const fn fault(self) -> Option<Fault> {
        Some(match self {
            Self::MessageLost => Fault::Loss,
            Self::MessageDuplicated => Fault::Duplication,
            Self::MessageReordered => Fault::Delay,
            Self::MessageCut | Self::Partition => Fault::Partition,
            Self::PartitionOneWay => Fault::OneWay,
            Self::PowerLoss => Fault::PowerLoss,
            Self::PowerLossOfAll => Fault::PowerLossOfAll,
            Self::ProcessDeath => Fault::ProcessDeath,
            Self::DeathDuringWrite | Self::DeathDuringStart => Fault::CrashPoint,
            Self::TornWrite => Fault::TornWrite,
            Self::Pause => Fault::Pause,
            Self::SlowDisk => Fault::SlowDisk,
            Self::DiskFull => Fault::DiskFull,
            Self::DiskFailed => Fault::DiskError,
            Self::ClockDrift => Fault::ClockDrift,
            Self::ClockJump => Fault::ClockJump,
            Self::SlowNode => Fault::SlowNode,
            Self::BitRot => Fault::BitRot,
            Self::MisdirectedWrite => Fault::MisdirectedWrite,
            Self::StaleBlock => Fault::StaleBlock,
            Self::LostFile => Fault::LostFile,
            Self::LostDisk => Fault::LostDisk,
            Self::OldCopy => Fault::OldCopy,
            Self::Upgrade => Fault::MixedVersions,
            Self::Overload => Fault::Overload,
            _ => return None,
        })
    }

    /// Returns whether this mark is an injected fault and not a code path.
    pub const fn is_fault(self) -> bool {
        self.fault().is_some()
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Prints "MessageLost" as "message lost".
        for (position, letter) in format!("{self:?}").char_indices() {
            if letter.is_ascii_uppercase() && position > 0 {
                f.write_str(" ")?;
            }
            write!(f, "{}", letter.to_ascii_lowercase())?;
        }
        Ok(())
    }
}

/// Hit counts for each [`Mark`], over one or more runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage([u64; Mark::ALL.len()]);

impl Default for Coverage {
    fn default() -> Self {
        Self([0; Mark::ALL.len()])
    }
}

impl Coverage {
    /// Returns how often the mark was hit.
    pub const fn count(&self, mark: Mark) -> u64 {
        self.0[mark as usize]
    }

    /// Returns each mark with its count, in declaration order.
    pub fn iter(&self) -> impl Iterator<Item = (Mark, u64)> {
        Mark::ALL.into_iter().map(|mark| (mark, self.count(mark)))
    }

    /// Returns the marks that were never hit.
    pub fn missing(&self) -> impl Iterator<Item = Mark> {
        self.iter().filter(|(_, count)| *count == 0).map(|(mark, _)| mark)
    }

    /// Returns the total number of injected faults.
    pub fn faults(&self) -> u64 {
        self.iter().filter(|(mark, _)| mark.is_fault()).map(|(_, count)| count).sum()
    }

    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }

    pub(crate) const fn mark(&mut self, mark: Mark) {
        self.0[mark as usize] += 1;
    }
}
