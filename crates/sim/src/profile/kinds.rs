//! The kinds of outages and operator actions that the simulator injects.

use crate::Fault;

/// A membership change or leadership transfer that the simulated operator can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Errand {
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    /// Replaces one voter.
    Replace,
    /// Replaces two voters in one change.
    Exchange,
    SetCard,
    Transfer,
}

impl Errand {
    pub(crate) const COUNT: usize = 8;
    pub(super) const ALL: [Self; Self::COUNT] = [
        Self::AddVoter,
        Self::AddLearner,
        Self::Promote,
        Self::Remove,
        Self::Replace,
        Self::Exchange,
        Self::SetCard,
        Self::Transfer,
    ];
}

/// A fault that takes down or stalls a process, a link or a disk for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    PowerLoss,
    PowerLossOfAll,
    ProcessDeath,
    Pause,
    Isolation,
    Deafness,
    Muteness,
    Halves,
    Tangle,
    SlowDisk,
    DiskFull,
    DiskFails,
}

impl Kind {
    pub(crate) const COUNT: usize = 12;
    pub(super) const ALL: [Self; Self::COUNT] = [
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::ProcessDeath,
        Self::Pause,
        Self::Isolation,
        Self::Deafness,
        Self::Muteness,
        Self::Halves,
        Self::Tangle,
        Self::SlowDisk,
        Self::DiskFull,
        Self::DiskFails,
    ];

    /// Returns the fault class that enables this kind.
    pub(crate) const fn fault(self) -> Fault {
        match self {
            Self::PowerLoss => Fault::PowerLoss,
            Self::PowerLossOfAll => Fault::PowerLossOfAll,
            Self::ProcessDeath => Fault::ProcessDeath,
            Self::Pause => Fault::Pause,
            Self::Isolation | Self::Halves => Fault::Partition,
            Self::Deafness | Self::Muteness | Self::Tangle => Fault::OneWay,
            Self::SlowDisk => Fault::SlowDisk,
            Self::DiskFull => Fault::DiskFull,
            Self::DiskFails => Fault::DiskError,
        }
    }
}
