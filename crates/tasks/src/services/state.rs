//! A saga or TCC transaction as callers see it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use althing_engine_api::{Error, ErrorKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Intervention;
use super::machines::{Call, StateMachine};
use super::status::{ExactJson, WaitingCall};

/// A sequence or graph of steps that are either all done or all undone.
///
/// A [`Plan`](super::Plan) also has settings for each step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Saga {
    /// The steps, at most 1,000. A step can depend only on earlier steps.
    pub steps: Vec<Step>,
}

/// A step of a [`Saga`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The URL that performs the step.
    #[serde(rename = "do")]
    pub action: String,
    /// The URL that compensates for the step. In a status, it is empty if the step has none.
    pub undo: String,
    /// Zero-based indexes of the steps that must complete first. Default: the previous step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<BTreeSet<usize>>,
    /// The JSON request body for both URLs.
    #[serde(default)]
    pub body: Value,
}

/// A branch of a TCC transaction: a resource that the client reserves at a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// The URL that confirms the reservation.
    pub confirm: String,
    /// The URL that cancels the reservation.
    pub cancel: String,
    /// The JSON request body for both URLs.
    #[serde(default)]
    pub body: Value,
}

/// The definition and progress of a saga or TCC transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Workflow {
    /// A saga and the responses received so far.
    Saga {
        /// The steps as submitted.
        #[serde(flatten)]
        saga: Saga,
        /// Responses in order of arrival: operation, step index, and whether the service refused.
        answers: Vec<(Operation, usize, bool)>,
        /// Whether a client or the deadline cancelled the saga.
        is_cancelled: bool,
    },
    /// A try-confirm-cancel transaction.
    Tcc {
        /// The registered reservations, indexed by branch number.
        reservations: Vec<Reservation>,
        /// The decision: `true` to confirm, `false` to cancel, `None` while undecided.
        is_confirmed: Option<bool>,
        /// Branch numbers whose confirm or cancel call has succeeded.
        settled: BTreeSet<usize>,
    },
}

/// The state of a saga or TCC transaction. It lacks the headers, which are secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// The definition and progress.
    #[serde(flatten)]
    pub work: Workflow,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) run: String,
    /// Creation time, in Unix seconds.
    pub began: u64,
    /// Unix time in seconds at which an incomplete saga is undone, or an undecided TCC transaction
    /// is cancelled.
    pub deadline: Option<u64>,
    /// Calls that have failed repeatedly and are still being retried.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trouble: Vec<FailingCall>,
    /// Why it is undone: the text of a refusal, the last error of a step, or a cancellation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The JSON that steps have returned, by their indexes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub results: BTreeMap<usize, Value>,
    /// What operators have changed, with the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interventions: Vec<Intervention>,
    /// The due calls that wait although they have not failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingCall>,
    /// The branch numbers of the reservations that have a name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, usize>,
    #[serde(skip)]
    pub(super) exact: ExactJson,
}

/// A service call that keeps failing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailingCall {
    /// The requested operation.
    pub operation: Operation,
    /// Zero-based index of the step or reservation.
    pub branch: usize,
    /// The last recorded error.
    pub error: String,
}

impl FailingCall {
    pub(super) const fn call(&self) -> Call {
        (self.operation, self.branch)
    }
}

/// The operation that a call requests from a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// Performs a saga step.
    Do,
    /// Compensates for a saga step.
    Undo,
    /// Confirms a reservation.
    Confirm,
    /// Cancels a reservation.
    Cancel,
}

impl Operation {
    pub(super) const ALL: [Self; 4] = [Self::Do, Self::Undo, Self::Confirm, Self::Cancel];
}

/// Prints the value of the header `althing-operation`.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Do => "do",
            Self::Undo => "undo",
            Self::Confirm => "confirm",
            Self::Cancel => "cancel",
        })
    }
}

impl FromStr for Operation {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::ALL
            .into_iter()
            .find(|operation| operation.to_string().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                Error::new(ErrorKind::Input, "an operation is `do`, `undo`, `confirm` or `cancel`")
            })
    }
}

impl Workflow {
    /// Returns the calls that lack an answer and can be made now, with branch and address.
    pub fn due_calls(&self) -> Vec<(Operation, usize, &str)> {
        let address = |operation, number: usize| match (self, operation) {
            (Self::Saga { saga, .. }, Operation::Do) => &saga.steps[number].action,
            (Self::Saga { saga, .. }, _) => &saga.steps[number].undo,
            (Self::Tcc { reservations, .. }, Operation::Confirm) => &reservations[number].confirm,
            (Self::Tcc { reservations, .. }, _) => &reservations[number].cancel,
        };
        let due = self.replay_state_machine().due_calls().into_iter();
        due.map(|(operation, number)| (operation, number, &**address(operation, number))).collect()
    }

    /// Returns the state of each branch, with the URL that performs or confirms it. A step is
    /// `open`, `done`, `refused` or `undone`, and a reservation is `open` or `settled`.
    ///
    /// A rollback leaves a step without an undo `done`, or `unknown` if it has not answered.
    pub fn branch_states(&self) -> Vec<(&'static str, &str)> {
        match self {
            Self::Saga { saga, answers, .. } => {
                let state = |number: usize| match answers
                    .iter()
                    .rfind(|(_, step, _)| *step == number)
                {
                    // A refused step caused the rollback, so show that. It is undone too, but only
                    // as a precaution.
                    _ if answers.contains(&(Operation::Do, number, true)) => "refused",
                    None => "open",
                    Some((Operation::Undo, ..)) if !saga.steps[number].undo.is_empty() => "undone",
                    Some(_) if answers.contains(&(Operation::Do, number, false)) => "done",
                    Some(_) => "unknown",
                };
                (0..)
                    .zip(&saga.steps)
                    .map(|(number, step)| (state(number), &*step.action))
                    .collect()
            }
            Self::Tcc { reservations, settled, .. } => {
                let state = |number| if settled.contains(&number) { "settled" } else { "open" };
                (0..)
                    .zip(reservations)
                    .map(|(number, reservation)| (state(number), &*reservation.confirm))
                    .collect()
            }
        }
    }

    /// Returns the number of branches that have answered and have no due call, and that of all.
    pub fn progress(&self) -> (usize, usize) {
        let states = self.branch_states();
        let due = BTreeSet::from_iter(
            self.replay_state_machine().due_calls().into_iter().map(|(_, number)| number),
        );
        let is_settled = |number: &usize| states[*number].0 != "open" && !due.contains(number);
        ((0..states.len()).filter(is_settled).count(), states.len())
    }

    /// Returns `Some(true)` if all branches are done, `Some(false)` if all are undone, and `None`
    /// while the transaction is unfinished.
    pub fn outcome(&self) -> Option<bool> {
        self.replay_state_machine().outcome()
    }

    fn replay_state_machine(&self) -> StateMachine {
        match self {
            Self::Saga { saga, answers, is_cancelled } => StateMachine::replay_saga(
                saga.steps.iter().map(|step| &step.after),
                answers,
                *is_cancelled,
            ),
            Self::Tcc { reservations, is_confirmed, settled } => {
                StateMachine::replay_tcc(reservations.len(), *is_confirmed, settled)
            }
        }
    }
}
