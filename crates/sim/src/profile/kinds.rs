//! The kinds of outages and operator actions that the simulator injects.

use crate::Fault;

/// A membership change or leadership transfer that the simulated operator can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperatorAction {
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    /// Replaces one voter.
    ReplaceOne,
    /// Replaces two voters in one change.
    ReplaceTwo,
    SetMetadata,
    Transfer,
}

impl OperatorAction {
    pub(crate) const COUNT: usize = 8;
    pub(super) const ALL: [Self; Self::COUNT] = [
        Self::AddVoter,
        Self::AddLearner,
        Self::Promote,
        Self::Remove,
        Self::ReplaceOne,
        Self::ReplaceTwo,
        Self::SetMetadata,
        Self::Transfer,
    ];
}

/// A fault that takes down or stalls a process, a link or a disk for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    PowerLoss,
    PowerLossOfAll,
    ProcessDeath,
    Pause,
    Isolation,
    InboundCut,
    OutboundCut,
    RandomSplit,
    RandomLinkCuts,
    SlowDisk,
    DiskFull,
    DiskError,
}

impl Outage {
    pub(crate) const COUNT: usize = 12;
    pub(super) const ALL: [Self; Self::COUNT] = [
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::ProcessDeath,
        Self::Pause,
        Self::Isolation,
        Self::InboundCut,
        Self::OutboundCut,
        Self::RandomSplit,
        Self::RandomLinkCuts,
        Self::SlowDisk,
        Self::DiskFull,
        Self::DiskError,
    ];

    /// Returns the fault class that enables this kind.
    pub(crate) const fn fault(self) -> Fault {
        match self {
            Self::PowerLoss => Fault::PowerLoss,
            Self::PowerLossOfAll => Fault::PowerLossOfAll,
            Self::ProcessDeath => Fault::ProcessDeath,
            Self::Pause => Fault::Pause,
            Self::Isolation | Self::RandomSplit => Fault::Partition,
            Self::InboundCut | Self::OutboundCut | Self::RandomLinkCuts => Fault::OneWay,
            Self::SlowDisk => Fault::SlowDisk,
            Self::DiskFull => Fault::DiskFull,
            Self::DiskError => Fault::DiskError,
        }
    }
}
