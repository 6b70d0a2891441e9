//! The fault classes that can be enabled individually, and their command-line names.

use std::fmt;
use std::str::FromStr;

/// A class of faults that can be enabled or disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Messages are lost.
    Loss,
    /// Messages are delivered twice.
    Duplication,
    /// Messages are delayed and reordered.
    Delay,
    /// The network is partitioned in both directions.
    Partition,
    /// The network is partitioned asymmetrically or non-transitively.
    OneWay,
    /// A node loses power and its unsynced data.
    PowerLoss,
    /// All nodes lose power simultaneously.
    PowerLossOfAll,
    /// A process crashes. The operating system keeps its written data.
    ProcessDeath,
    /// A node crashes at a critical point: between two inputs, during a write, or after persisting
    /// a term or vote.
    CrashPoint,
    /// Individual unsynced sectors survive a power loss.
    TornWrite,
    /// A disk is full.
    DiskFull,
    /// A write or a sync fails.
    DiskError,
    /// A disk is slow.
    SlowDisk,
    /// A node stays up but processes everything with a delay.
    SlowNode,
    /// A process is paused for a while.
    Pause,
    /// Clocks run too fast or too slow.
    ClockDrift,
    /// A clock jumps forward.
    ClockJump,
    /// Bits of durable data flip.
    BitRot,
    /// A block is written to the wrong location and overwrites other data.
    MisdirectedWrite,
    /// A synced block is lost and reads as zeros.
    StaleBlock,
    /// A file is truncated or deleted.
    LostFile,
    /// A disk is lost, which removes its node permanently.
    LostDisk,
    /// A disk is replaced with an old copy.
    OldCopy,
    /// Nodes run different versions that cannot communicate.
    MixedVersions,
    /// Extra clients send more requests than the cluster can serve.
    Overload,
    /// An operator changes the membership and transfers the leadership.
    Membership,
    /// A minority stays down after the fault phase.
    MinorityDown,
}

impl Fault {
    /// All classes in declaration order.
    pub const ALL: [Self; 27] = [
        Self::Loss,
        Self::Duplication,
        Self::Delay,
        Self::Partition,
        Self::OneWay,
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::ProcessDeath,
        Self::CrashPoint,
        Self::TornWrite,
        Self::DiskFull,
        Self::DiskError,
        Self::SlowDisk,
        Self::SlowNode,
        Self::Pause,
        Self::ClockDrift,
        Self::ClockJump,
        Self::BitRot,
        Self::MisdirectedWrite,
        Self::StaleBlock,
        Self::LostFile,
        Self::LostDisk,
        Self::OldCopy,
        Self::MixedVersions,
        Self::Overload,
        Self::Membership,
        Self::MinorityDown,
    ];

    /// Returns the name used on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplication => "duplication",
            Self::Delay => "delay",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::PowerLoss => "power-loss",
            Self::PowerLossOfAll => "power-loss-of-all",
            Self::ProcessDeath => "process-death",
            Self::CrashPoint => "crash-point",
            Self::TornWrite => "torn-write",
            Self::DiskFull => "disk-full",
            Self::DiskError => "disk-error",
            Self::SlowDisk => "slow-disk",
            Self::SlowNode => "slow-node",
            Self::Pause => "pause",
            Self::ClockDrift => "clock-drift",
            Self::ClockJump => "clock-jump",
            Self::BitRot => "bit-rot",
            Self::MisdirectedWrite => "misdirected-write",
            Self::StaleBlock => "stale-block",
            Self::LostFile => "lost-file",
            Self::LostDisk => "lost-disk",
            Self::OldCopy => "old-copy",
            Self::MixedVersions => "mixed-versions",
            Self::Overload => "overload",
            Self::Membership => "membership",
            Self::MinorityDown => "minority-down",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A set of fault classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultSet(u32);

impl FaultSet {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The set of all classes.
    pub const ALL: Self = Self((1 << Fault::ALL.len()) - 1);

    /// Returns whether the set contains this class.
    pub const fn contains(self, fault: Fault) -> bool {
        self.0 >> fault as u32 & 1 == 1
    }

    /// Returns the set with this class added.
    #[must_use]
    pub const fn with(self, fault: Fault) -> Self {
        Self(self.0 | 1 << fault as u32)
    }

    /// Returns the set with this class removed.
    #[must_use]
    pub const fn without(self, fault: Fault) -> Self {
        Self(self.0 & !(1 << fault as u32))
    }

    /// Returns the classes in declaration order.
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().filter(move |fault| self.contains(*fault))
    }
}

impl Default for FaultSet {
    fn default() -> Self {
        Self::ALL
    }
}

impl fmt::Display for FaultSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return f.write_str("all");
        }
        if *self == Self::NONE {
            return f.write_str("none");
        }
        let names: Vec<&str> = self.iter().map(Fault::name).collect();
        f.write_str(&names.join(","))
    }
}

/// Parses `all`, `none`, or comma-separated names. The error lists the valid names.
impl FromStr for FaultSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => return Ok(Self::ALL),
            "none" => return Ok(Self::NONE),
            _ => {}
        }
        let mut faults = Self::NONE;
        for name in text.split(',') {
            let Some(fault) = Fault::ALL.into_iter().find(|fault| fault.name() == name) else {
                let names = Fault::ALL.map(Fault::name).join(", ");
                return Err(format!("unknown fault `{name}`; valid faults are: {names}"));
            };
            faults = faults.with(fault);
        }
        Ok(faults)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_set_round_trips_through_its_text() {
        let some = FaultSet::NONE.with(Fault::Loss).with(Fault::BitRot);
        for (faults, text) in
            [(FaultSet::ALL, "all"), (FaultSet::NONE, "none"), (some, "loss,bit-rot")]
        {
            assert_eq!(faults.to_string(), text);
            assert_eq!(text.parse(), Ok(faults));
        }
        assert!(some.contains(Fault::BitRot) && !some.contains(Fault::Delay));
        assert_eq!(some.without(Fault::Loss).iter().collect::<Vec<_>>(), [Fault::BitRot]);
        assert_eq!(FaultSet::ALL.iter().count(), Fault::ALL.len());
    }

    #[test]
    fn an_unknown_name_is_rejected_with_the_valid_names() {
        for wrong in ["", "los", "loss,,delay", "All", "loss, delay"] {
            let error = wrong.parse::<FaultSet>().expect_err("the name is invalid");
            for fault in Fault::ALL {
                assert!(error.contains(fault.name()), "{error}");
            }
        }
    }
}
