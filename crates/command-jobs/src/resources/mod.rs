//! The cores, GPUs and memory that a task needs, and that a machine has.

mod account;
mod capacity;

use serde::{Deserialize, Serialize};

pub(crate) use self::account::{ResourceGrant, ResourceLedger};
pub(crate) use self::capacity::Capacity;
pub use self::capacity::Declared;

/// What one task needs. Nothing stops a command that takes more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    pub cores: u32,
    /// With `None`, the task sees the GPUs of its worker.
    pub gpus: Option<u32>,
    pub memory_bytes: u64,
}

impl Resources {
    /// Returns the names of the variables that a task gets.
    pub fn variables(&self) -> impl Iterator<Item = &'static str> {
        ["OMP_NUM_THREADS", "ALTHING_CORES"].into_iter().chain(self.gpus.map(|_| GPU_VARIABLE))
    }
}

pub(crate) const GPU_VARIABLE: &str = "CUDA_VISIBLE_DEVICES";

/// The value of `-j`, which can depend on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotCount {
    Exactly(u16),
    CoresPlus(i32),
    PercentOfCores(u16),
}

impl SlotCount {
    pub const CORES: Self = Self::CoresPlus(0);

    pub fn of(self, cores: u32) -> u32 {
        let slots = match self {
            Self::Exactly(count) => return count.into(),
            Self::CoresPlus(more) => cores.saturating_add_signed(more),
            Self::PercentOfCores(share) => cores.saturating_mul(share.into()).div_ceil(100),
        };
        slots.clamp(1, u16::MAX.into())
    }
}
