//! Sagas: a sequence of transactions, each with a compensating transaction (Hector Garcia-Molina
//! and Kenneth Salem, *Sagas*, 1987).
//!
//! No locks are held between steps, so intermediate states are visible. In the end either all steps
//! are done, or all done steps are compensated in reverse order.
//!
//! The state machine reports which calls are [`due`](Saga::due). The driver retries each call until
//! it gets a [`Response`], persists the response and passes it to the machine. The plan and the
//! ordered responses are the whole durable state. Starting a call needs no write, because after a
//! crash every call that was due counts as started.
//!
//! A step whose response was lost may have been done, so it is compensated too. So is a refused
//! step, because an earlier attempt may still be in flight. A service must therefore tolerate a
//! compensation that arrives without its action, before it, or twice.

use std::collections::BTreeSet;
use std::fmt;

use crate::planted::{Bug, planted};

/// The steps of a saga, each with the steps that it depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan(Vec<BTreeSet<usize>>);

/// Error: a step depends on a step that does not precede it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidDependency {
    /// The zero-based index of the step.
    pub step: usize,
    /// The invalid dependency.
    pub after: usize,
}

impl Plan {
    /// Creates a plan from each step's dependencies, which must be earlier steps.
    ///
    /// # Errors
    /// A step depends on itself, on a later step or on a missing step.
    pub fn new(steps: Vec<BTreeSet<usize>>) -> Result<Self, InvalidDependency> {
        for (step, after) in steps.iter().enumerate() {
            if let Some(after) = after.iter().copied().find(|after| *after >= step) {
                return Err(InvalidDependency { step, after });
            }
        }
        Ok(Self(steps))
    }

    /// Creates a plan of `count` sequential steps.
    pub fn sequential(count: usize) -> Self {
        Self((0..count).map(|step| step.checked_sub(1).into_iter().collect()).collect())
    }

    /// Creates a plan of `count` independent steps.
    pub fn parallel(count: usize) -> Self {
        Self(vec![BTreeSet::new(); count])
    }

    /// Returns the number of steps.
    pub const fn steps(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for InvalidDependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, after } = self;
        write!(f, "step {step} depends on step {after}, which is not an earlier step")
    }
}

impl std::error::Error for InvalidDependency {}

/// A request to a service. The driver retries it until the service responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// Runs this step's action.
    Do(usize),
    /// Compensates this step, if it was done.
    Undo(usize),
}

/// A service's response to a [`Call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Response {
    /// The call succeeded.
    Done,
    /// The action failed permanently, and this call had no effect. A compensation cannot be refused
    /// and is retried.
    Refused,
}

/// The final state of a saga.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Every step was done.
    Completed,
    /// Every step that may have been done was compensated.
    Undone,
}

/// A running saga: a plan and the progress of its steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Saga {
    plan: Plan,
    steps: Vec<StepState>,
    is_forward: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum StepState {
    /// Not known to be done. The step may be in flight if all its dependencies are done.
    Pending,
    Done,
    Undone,
}

impl Saga {
    /// Creates a saga with no step done.
    pub fn new(plan: Plan) -> Self {
        Self { steps: vec![StepState::Pending; plan.steps()], plan, is_forward: true }
    }

    /// Returns the calls to make now. They may run concurrently.
    pub fn due(&self) -> Vec<Call> {
        let steps = 0..self.steps.len();
        if self.is_forward {
            let is_due = |step: &usize| {
                self.steps[*step] == StepState::Pending && self.are_dependencies_done(*step)
            };
            steps.filter(is_due).map(Call::Do).collect()
        } else {
            steps.filter(|step| self.is_ready_to_undo(*step)).map(Call::Undo).collect()
        }
    }

    /// Records a response. Returns whether the state changed, in which case the response must be
    /// persisted.
    pub fn record_response(&mut self, call: Call, response: Response) -> bool {
        let (Call::Do(step) | Call::Undo(step)) = call;
        let progress = |it: &Self| (it.is_forward, it.steps.get(step).copied());
        let before = progress(self);
        match (call, response) {
            (Call::Do(step), _) if self.steps[step] != StepState::Pending => {}
            // After rollback has started, a late success changes nothing: the step is compensated
            // anyway.
            (Call::Do(step), Response::Done) if self.is_forward => {
                self.steps[step] = StepState::Done
            }
            (Call::Do(_), Response::Done) => {}
            (Call::Do(_), Response::Refused) => self.is_forward = false,
            (Call::Undo(step), Response::Done) if self.is_ready_to_undo(step) => {
                self.steps[step] = StepState::Undone;
            }
            (Call::Undo(_), _) => {}
        }
        progress(self) != before
    }

    /// Starts rollback unless the saga has completed. Returns whether it is rolling back.
    pub fn cancel(&mut self) -> bool {
        self.is_forward &= self.outcome().is_some();
        !self.is_forward
    }

    /// Returns the outcome, or `None` while the saga is running.
    pub fn outcome(&self) -> Option<Outcome> {
        if self.is_forward {
            let is_done = self.steps.iter().all(|progress| *progress == StepState::Done);
            return is_done.then_some(Outcome::Completed);
        }
        let is_undone = !(0..self.steps.len()).any(|step| self.needs_compensation(step));
        let is_undone = is_undone || planted(Bug::LeavesHalf);
        is_undone.then_some(Outcome::Undone)
    }

    /// Returns whether all dependencies of the step are done.
    fn are_dependencies_done(&self, step: usize) -> bool {
        self.plan.0[step].iter().all(|before| self.steps[*before] == StepState::Done)
    }

    /// Returns whether the step was or may have been done, and is not compensated yet.
    fn needs_compensation(&self, step: usize) -> bool {
        if planted(Bug::SkipsUnknown) && self.steps[step] == StepState::Pending {
            return false;
        }
        match self.steps[step] {
            StepState::Done => true,
            StepState::Pending => self.are_dependencies_done(step),
            StepState::Undone => false,
        }
    }

    /// Returns whether the step needs compensation and no step that depends on it does.
    fn is_ready_to_undo(&self, step: usize) -> bool {
        let is_pending_dependent =
            |later: usize| self.plan.0[later].contains(&step) && self.needs_compensation(later);
        let has_dependents = || {
            (step..self.steps.len()).any(is_pending_dependent) && !planted(Bug::CompensatesForwards)
        };
        !self.is_forward && self.needs_compensation(step) && !has_dependents()
    }
}
