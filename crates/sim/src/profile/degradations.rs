//! The kinds and rates of degradations: disk corruption and loss, clock jumps, slow nodes and
//! overload.

use std::time::Duration;

use althing_core::Random;

use super::{Timing, one_of};
use crate::Fault;

/// How often and how severely a run injects degradations.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DegradationProfile {
    /// Mean time between two degradations.
    pub(crate) mean_interval: Duration,
    /// The relative frequency of each kind.
    pub(crate) weights: [(Degradation, u32); Degradation::COUNT],
    /// Whether disk faults may destroy the quorum. The safety invariants must hold even then.
    pub(crate) may_lose_quorum: bool,
    /// Maximum delay of a slow node.
    pub(crate) lag_max: Duration,
    /// Maximum size of a clock jump.
    pub(crate) clock_jump_max: Duration,
}

/// A fault that corrupts a node's disk or clock, or slows down its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Degradation {
    BitRot,
    MisdirectedWrite,
    StaleBlock,
    LostFile,
    LostDisk,
    ClockJump,
    SlowNode,
    Overload,
}

impl Degradation {
    pub(crate) const COUNT: usize = 8;
    const ALL: [Self; Self::COUNT] = [
        Self::BitRot,
        Self::MisdirectedWrite,
        Self::StaleBlock,
        Self::LostFile,
        Self::LostDisk,
        Self::ClockJump,
        Self::SlowNode,
        Self::Overload,
    ];

    /// Returns the fault class that enables this kind.
    pub(crate) const fn fault(self) -> Fault {
        match self {
            Self::BitRot => Fault::BitRot,
            Self::MisdirectedWrite => Fault::MisdirectedWrite,
            Self::StaleBlock => Fault::StaleBlock,
            Self::LostFile => Fault::LostFile,
            Self::LostDisk => Fault::LostDisk,
            Self::ClockJump => Fault::ClockJump,
            Self::SlowNode => Fault::SlowNode,
            Self::Overload => Fault::Overload,
        }
    }

    /// Returns whether this kind corrupts or destroys a disk.
    pub(crate) const fn affects_disk(self) -> bool {
        match self {
            Self::BitRot
            | Self::MisdirectedWrite
            | Self::StaleBlock
            | Self::LostFile
            | Self::LostDisk => true,
            Self::ClockJump | Self::SlowNode | Self::Overload => false,
        }
    }
}

impl DegradationProfile {
    /// Returns whether clock jumps can be injected.
    pub(crate) fn has_clock_jumps(&self) -> bool {
        self.weights
            .iter()
            .any(|(degradation, weight)| *degradation == Degradation::ClockJump && *weight > 0)
    }

    /// Draws the degradations of a run. Half of all runs have none.
    pub(super) fn draw(random: &mut Random, timing: &Timing, interval_factor: u32) -> Option<Self> {
        if random.chance(0.5) {
            return None;
        }
        let enabled = one_of(random, &[0.3, 0.7]);
        let weights =
            Degradation::ALL.map(|degradation| (degradation, u32::from(random.chance(enabled))));
        let election_timeout = timing.election_timeout;
        Some(Self {
            mean_interval: election_timeout * interval_factor * one_of(random, &[2, 5]),
            weights,
            may_lose_quorum: random.chance(0.2),
            lag_max: election_timeout / one_of(random, &[2, 10]),
            clock_jump_max: election_timeout * one_of(random, &[1, 20]),
        })
    }
}
