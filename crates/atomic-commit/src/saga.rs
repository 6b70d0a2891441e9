//! Sagas: a row of transactions, each with one that undoes it (Hector Garcia-Molina and Kenneth
//! Salem, *Sagas*, 1987).
//!
//! Nothing is locked between the steps, so everybody can see the middle. What holds is the end:
//! either all steps were done, or each that was done was undone, the later ones first.
//!
//! The machine says which calls are [`due`](Saga::due). Whoever drives it makes each until there is
//! an [`Response`], writes that down, and tells the machine. Its whole memory is the plan and those
//! answers, in their order; that a call was begun need not be written, for after a crash every call
//! that may have been begun counts as begun.
//!
//! A step whose answer was lost may have been done. It is undone like the others, and so is one
//! that was refused, for an earlier call of it may still be on its way. So the service has to bear
//! that an undoing comes without a doing, before it, or twice.

use std::collections::BTreeSet;
use std::fmt;

use crate::planted::{Bug, has};

/// What has to be done, and in which order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan(Vec<BTreeSet<usize>>);

/// A step waits for one that does not stand before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfOrder {
    /// The step, counted from zero.
    pub step: usize,
    /// What it waits for.
    pub after: usize,
}

impl Plan {
    /// The steps, each with those it waits for, which must stand before it.
    ///
    /// # Errors
    /// One waits for itself, a later one, or one that is not there.
    pub fn new(steps: Vec<BTreeSet<usize>>) -> Result<Self, OutOfOrder> {
        for (step, after) in steps.iter().enumerate() {
            if let Some(after) = after.iter().copied().find(|after| *after >= step) {
                return Err(OutOfOrder { step, after });
            }
        }
        Ok(Self(steps))
    }

    /// So many steps, one after the other.
    pub fn in_order(count: usize) -> Self {
        Self((0..count).map(|step| step.checked_sub(1).into_iter().collect()).collect())
    }

    /// So many steps at once.
    pub fn parallel(count: usize) -> Self {
        Self(vec![BTreeSet::new(); count])
    }

    /// How many steps there are.
    pub const fn steps(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for OutOfOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, after } = self;
        write!(f, "step {step} depends on step {after}, which is not an earlier step")
    }
}

impl std::error::Error for OutOfOrder {}

/// Something to be asked of a service, again and again until it answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// Do this step.
    Do(usize),
    /// Undo this step, if it was done.
    Undo(usize),
}

/// What a service says. That it says nothing is no answer: it is called again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Response {
    /// It is done.
    Done,
    /// It will not be done, and nothing of it was by this call. An undoing cannot be refused;
    /// whoever tries is asked again.
    Refused,
}

/// How a saga ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Every step was done.
    Completed,
    /// Whatever was done was undone.
    Undone,
}

/// A plan on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Saga {
    plan: Plan,
    steps: Vec<Progress>,
    is_forward: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Progress {
    /// Not known to be done. If nothing stands before it, it may be.
    Open,
    Done,
    Undone,
}

impl Saga {
    /// At its beginning.
    pub fn new(plan: Plan) -> Self {
        Self { steps: vec![Progress::Open; plan.steps()], plan, is_forward: true }
    }

    /// The calls that are to be made now, all at once.
    pub fn due(&self) -> Vec<Call> {
        let steps = 0..self.steps.len();
        if self.is_forward {
            let is_due = |step: &usize| self.steps[*step] == Progress::Open && self.is_open(*step);
            steps.filter(is_due).map(Call::Do).collect()
        } else {
            steps.filter(|step| self.is_to_undo(*step)).map(Call::Undo).collect()
        }
    }

    /// A service answered; whether that changed anything, and so has to be remembered.
    pub fn answered(&mut self, call: Call, answer: Response) -> bool {
        let before = self.clone();
        match (call, answer) {
            (Call::Do(step), _) if self.steps[step] != Progress::Open => {}
            // On the way back it will be undone all the same.
            (Call::Do(step), Response::Done) if self.is_forward => {
                self.steps[step] = Progress::Done
            }
            (Call::Do(_), Response::Done) => {}
            (Call::Do(_), Response::Refused) => self.is_forward = false,
            (Call::Undo(step), Response::Done) if self.is_to_undo(step) => {
                self.steps[step] = Progress::Undone;
            }
            (Call::Undo(_), _) => {}
        }
        *self != before
    }

    /// Turns back, unless everything is done already; whether it does.
    pub fn cancel(&mut self) -> bool {
        self.is_forward &= self.ending().is_some();
        !self.is_forward
    }

    /// How it ended, once it has.
    pub fn ending(&self) -> Option<Outcome> {
        if self.is_forward {
            let is_done = self.steps.iter().all(|progress| *progress == Progress::Done);
            return is_done.then_some(Outcome::Completed);
        }
        let is_left = (0..self.steps.len()).any(|step| self.has_effect(step));
        (!is_left || has(Bug::LeavesHalf)).then_some(Outcome::Undone)
    }

    /// Whether all that it waits for was done.
    fn is_open(&self, step: usize) -> bool {
        self.plan.0[step].iter().all(|before| self.steps[*before] == Progress::Done)
    }

    /// Whether it was done, or may have been.
    fn has_effect(&self, step: usize) -> bool {
        match self.steps[step] {
            Progress::Done => true,
            Progress::Open => self.is_open(step) && !has(Bug::SkipsUnknown),
            Progress::Undone => false,
        }
    }

    /// Whether nothing that was built on it is left.
    fn is_to_undo(&self, step: usize) -> bool {
        let is_built_on =
            |later: usize| self.plan.0[later].contains(&step) && self.has_effect(later);
        let is_free = !(0..self.steps.len()).any(is_built_on) || has(Bug::CompensatesForwards);
        !self.is_forward && self.has_effect(step) && is_free
    }
}
