//! Rebuilds the pure state machines from the stored answers.

use std::collections::BTreeSet;

use althing_atomic_commit::Decision;
use althing_atomic_commit::saga::{self, InvalidDependency, Plan, Response, Saga};
use althing_atomic_commit::tcc::{self, Tcc};

use super::Operation;

/// An operation and the index of its step or reservation.
pub(super) type Call = (Operation, usize);

type Prerequisites = Option<BTreeSet<usize>>;

pub(super) enum StateMachine {
    Saga(Saga),
    Tcc(Tcc),
}

impl StateMachine {
    pub(super) fn replay_saga<'a>(
        steps: impl Iterator<Item = &'a Prerequisites>,
        answers: &[(Operation, usize, bool)],
        is_cancelled: bool,
    ) -> Self {
        let mut machine = Saga::new(build_plan(steps).expect("the plan was validated"));
        // No `do` is recorded after an `undo`, so this preserves the order of arrival.
        for &(_, step, is_refused) in
            answers.iter().filter(|(operation, ..)| *operation == Operation::Do)
        {
            let response = if is_refused { Response::Refused } else { Response::Done };
            machine.record_response(saga::Call::Do(step), response);
        }

        if is_cancelled {
            machine.cancel();
        }
        for &(_, step, _) in answers.iter().filter(|(operation, ..)| *operation != Operation::Do) {
            machine.record_response(saga::Call::Undo(step), Response::Done);
        }
        Self::Saga(machine)
    }

    pub(super) fn replay_tcc(
        count: usize,
        is_confirmed: Option<bool>,
        settled: &BTreeSet<usize>,
    ) -> Self {
        let mut machine = Tcc::default();
        for _ in 0..count {
            machine.enlist();
        }
        if let Some(is_confirmed) = is_confirmed {
            machine.decide(if is_confirmed { Decision::Commit } else { Decision::Abort });
            let call = if is_confirmed { tcc::Call::Confirm } else { tcc::Call::Cancel };
            for number in settled {
                machine.record_ack(call(*number));
            }
        }
        Self::Tcc(machine)
    }

    /// Returns the calls that can be made now and have no answer.
    pub(super) fn due_calls(&self) -> Vec<Call> {
        let of_saga = |call| match call {
            saga::Call::Do(step) => (Operation::Do, step),
            saga::Call::Undo(step) => (Operation::Undo, step),
        };
        let of_tcc = |call| match call {
            tcc::Call::Confirm(number) => (Operation::Confirm, number),
            tcc::Call::Cancel(number) => (Operation::Cancel, number),
        };
        match self {
            Self::Saga(machine) => machine.due().into_iter().map(of_saga).collect(),
            Self::Tcc(machine) => machine.due().into_iter().map(of_tcc).collect(),
        }
    }

    /// Returns whether all is done or all is undone, or `None` if it is unfinished.
    pub(super) fn outcome(&self) -> Option<bool> {
        match self {
            Self::Saga(machine) => {
                machine.outcome().map(|outcome| outcome == saga::Outcome::Completed)
            }
            Self::Tcc(machine) => {
                machine.is_complete().then(|| machine.decision() == Some(Decision::Commit))
            }
        }
    }
}

pub(super) fn build_plan<'a>(
    steps: impl Iterator<Item = &'a Prerequisites>,
) -> Result<Plan, InvalidDependency> {
    Plan::new(steps.enumerate().map(|(step, after)| dependencies(step, after)).collect())
}

pub(super) fn dependencies(step: usize, after: &Prerequisites) -> BTreeSet<usize> {
    after.clone().unwrap_or_else(|| step.checked_sub(1).into_iter().collect())
}
