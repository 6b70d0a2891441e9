//! Decides which drawn faults are injected, and records them.

use std::sync::Arc;

use althing_core::Time;

use crate::{Fault, FaultSet};

/// A bit set that selects which of a run's drawn faults are injected.
///
/// Faults are numbered in the order in which they are drawn. Fault `n` is injected if bit `n % 8`
/// of byte `n / 8` is set. Faults beyond the last byte are suppressed. Any bytes are therefore a
/// valid schedule, which fuzzing and minimisation rely on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(Arc<[u8]>);

impl Schedule {
    /// Creates a schedule from its bit set.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    /// Creates a schedule that injects only the faults with these numbers.
    pub(crate) fn allowing_only(numbers: &[u64]) -> Self {
        let last = numbers.iter().max().map_or(0, |last| last / 8 + 1);
        let mut bytes = vec![0; usize::try_from(last).expect("the schedule fits into memory")];
        for number in numbers {
            bytes[(number / 8) as usize] |= 1 << (number % 8);
        }
        Self(bytes.into())
    }

    /// Returns the numbers of the faults that are injected.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        (0..self.0.len() as u64 * 8).filter(|number| self.allows(*number))
    }

    /// Returns whether the fault with this number is injected.
    pub(crate) fn allows(&self, number: u64) -> bool {
        let byte = usize::try_from(number / 8).ok().and_then(|at| self.0.get(at));
        byte.is_some_and(|byte| byte >> (number % 8) & 1 == 1)
    }
}

/// A fault that the simulator injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedFault {
    /// The fault's number in the [`Schedule`].
    pub number: u64,
    /// The simulated time of the injection.
    pub at: Time,
    /// The fault class.
    pub fault: Fault,
    /// A description with the affected nodes.
    pub what: String,
}

/// Filters each drawn fault by the enabled classes and the schedule.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    faults: FaultSet,
    schedule: Option<Schedule>,
    /// Number of faults drawn so far, including suppressed ones.
    drawn: u64,
    /// Whether injected faults are recorded.
    is_recording: bool,
    injected: Vec<InjectedFault>,
}

impl FaultInjector {
    pub(crate) const fn new(
        faults: FaultSet,
        schedule: Option<Schedule>,
        is_recording: bool,
    ) -> Self {
        Self { faults, schedule, drawn: 0, is_recording, injected: Vec::new() }
    }

    /// Returns whether this fault class is enabled.
    pub(crate) const fn is_enabled(&self, fault: Fault) -> bool {
        self.faults.contains(fault)
    }

    /// Numbers a drawn fault and returns whether to inject it.
    pub(crate) fn should_inject(
        &mut self,
        at: Time,
        fault: Fault,
        what: impl FnOnce() -> String,
    ) -> bool {
        let number = self.drawn;
        self.drawn += 1;
        let happens = self.faults.contains(fault)
            && self.schedule.as_ref().is_none_or(|schedule| schedule.allows(number));
        if happens && self.is_recording {
            self.injected.push(InjectedFault { number, at, fault, what: what() });
        }
        happens
    }

    pub(crate) fn into_injected(self) -> Vec<InjectedFault> {
        self.injected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_allows_exactly_its_set_bits() {
        let schedule = Schedule::allowing_only(&[0, 3, 17]);
        assert_eq!(schedule, Schedule::from_bytes(&[0b1001, 0, 0b10]));
        let happens: Vec<u64> = (0..1_000).filter(|number| schedule.allows(*number)).collect();
        assert_eq!(happens, [0, 3, 17]);
        assert!(!Schedule::from_bytes(&[]).allows(0));
    }

    #[test]
    fn a_disabled_fault_is_numbered_but_not_injected() {
        let schedule = Schedule::allowing_only(&[1, 2]);
        let mut injector =
            FaultInjector::new(FaultSet::NONE.with(Fault::Loss), Some(schedule), true);
        let mut should_inject =
            |fault| injector.should_inject(Time::ZERO, fault, || "n1 to n2".into());
        let happened =
            [Fault::Loss, Fault::Pause, Fault::Loss, Fault::Loss].map(&mut should_inject);
        assert_eq!(happened, [false, false, true, false]);
        let injected: Vec<u64> =
            injector.into_injected().iter().map(|injected| injected.number).collect();
        assert_eq!(injected, [2]);
    }
}
