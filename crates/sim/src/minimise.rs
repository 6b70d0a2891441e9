//! Shrinks a failing run to the few faults that reproduce it.

use crate::{Fault, Invariant, Options, Outcome, Schedule, TraceLevel, run};

/// Repeats a failing run with fewer faults while the same invariant is violated, at most
/// `runs_max` times. Returns the smallest failing run with its timeline, or `None` if the seed
/// does not fail.
///
/// Removes whole fault classes first. Then removes chunks of the remaining faults, largest first,
/// by delta debugging (Zeller and Hildebrandt, 2002). The result may not be the global minimum,
/// because removing a fault changes the later random draws.
pub fn minimise(seed: u64, options: &Options, runs_max: u32) -> Option<Outcome> {
    let mut minimiser = Minimiser { seed, options, runs_left: runs_max, invariant: None };
    let mut kept = minimiser.run_trial(options.schedule.clone())?;
    for class in Fault::ALL {
        if kept.iter().any(|(_, fault)| *fault == class) {
            let others = kept.iter().filter(|(_, fault)| *fault != class);
            kept = minimiser.run_with_only(others).unwrap_or(kept);
        }
    }
    let mut size = kept.len().div_ceil(2);
    while size > 0 && minimiser.runs_left > 0 {
        let mut from = 0;
        while from < kept.len() && minimiser.runs_left > 0 {
            let to = kept.len().min(from + size);
            match minimiser.run_with_only(kept[..from].iter().chain(&kept[to..])) {
                Some(fewer) => kept = fewer,
                None => from = to,
            }
        }
        size /= 2;
    }
    let numbers: Vec<u64> = kept.iter().map(|(number, _)| *number).collect();
    let schedule = Some(Schedule::allowing_only(&numbers));
    Some(run(seed, &Options { schedule, trace_level: TraceLevel::Always, ..options.clone() }))
}

struct Minimiser<'a> {
    seed: u64,
    options: &'a Options,
    runs_left: u32,
    /// The invariant that the first run violated.
    invariant: Option<Invariant>,
}

/// An injected fault: its number in the schedule and its class.
type NumberedFault = (u64, Fault);

impl Minimiser<'_> {
    /// Runs with only these faults.
    fn run_with_only<'a>(
        &mut self,
        kept: impl Iterator<Item = &'a NumberedFault>,
    ) -> Option<Vec<NumberedFault>> {
        let numbers: Vec<u64> = kept.map(|(number, _)| *number).collect();
        self.run_trial(Some(Schedule::allowing_only(&numbers)))
    }

    /// Runs once. Returns the injected faults if the same invariant is violated.
    fn run_trial(&mut self, schedule: Option<Schedule>) -> Option<Vec<NumberedFault>> {
        self.runs_left = self.runs_left.checked_sub(1)?;
        let options =
            Options { schedule, trace_level: TraceLevel::FaultsOnly, ..self.options.clone() };
        let outcome = run(self.seed, &options);
        let broken = outcome.violations.first()?.invariant;
        if *self.invariant.get_or_insert(broken) != broken {
            return None;
        }
        Some(
            outcome
                .injected_faults
                .iter()
                .map(|injected| (injected.number, injected.fault))
                .collect(),
        )
    }
}
