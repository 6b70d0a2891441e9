//! Converts a record into its public form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::from_str;
use serde_json::value::{RawValue, to_raw_value};

use super::address::is_wait;
use super::body::{RawObject, parse_with_rounding};
use super::branch::Branch;
use super::record::{Kind, Record};
use super::{Operation, Reservation, Saga, Step, Transaction, Workflow};

/// The ID and current state of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    /// The ID under which the transaction was submitted.
    pub id: String,
    /// `open` (accepts reservations), `running`, `done` or `undone`.
    pub state: &'static str,
    /// The stored state.
    #[serde(flatten)]
    pub transaction: Transaction,
}

/// A due call that waits by design.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WaitingCall {
    /// The requested operation.
    pub operation: Operation,
    /// Zero-based index of the step or reservation.
    pub branch: usize,
    /// What it waits for.
    pub awaits: Awaited,
    /// The end of the wait in Unix seconds, if it has one.
    pub until: Option<u64>,
}

/// What a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Awaited {
    /// The end of its `wait:`.
    Time,
    /// The answer that its service has promised.
    Callback,
    /// Room at its service, which has too many unanswered calls.
    Service,
}

/// The JSON text of the bodies and results.
#[derive(Clone, Debug, Default)]
pub(super) struct ExactJson {
    bodies: Vec<Box<RawValue>>,
    results: BTreeMap<usize, Box<RawValue>>,
}

/// A transaction equals its serialized copy, which lacks the text.
impl PartialEq for ExactJson {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Status {
    /// Returns whether it is `done` or `undone`.
    pub fn is_finished(&self) -> bool {
        matches!(self.state, "done" | "undone")
    }

    /// Serializes the status with the numbers in its bodies and results as they were written.
    pub fn to_json(&self) -> String {
        self.serialize_exactly().expect("bodies are valid JSON")
    }

    /// Like [`Self::to_json`], with only `id`, `state`, `reason` and `results`.
    pub fn outcome_to_json(&self) -> String {
        #[derive(Serialize)]
        struct Outcome<'a> {
            id: &'a str,
            state: &'a str,
            reason: &'a Option<String>,
            results: &'a BTreeMap<usize, Box<RawValue>>,
        }
        let Self { id, state, transaction: Transaction { reason, exact, .. } } = self;
        serde_json::to_string(&Outcome { id, state, reason, results: &exact.results })
            .expect("results are valid JSON")
    }

    pub(super) fn new(id: &str, record: &Record) -> Self {
        let work = workflow(record);
        let state = match (work.outcome(), &work) {
            (Some(true), _) => "done",
            (Some(false), _) => "undone",
            (None, Workflow::Tcc { is_confirmed: None, .. }) => "open",
            (None, _) => "running",
        };

        let bodies = record.branches().iter().map(|branch| branch.body.clone()).collect();
        let results = record.results_without_secrets();
        let names = record.reservations.iter().map(|reservation| reservation.name.clone());
        let transaction = Transaction {
            work,
            run: record.run.clone(),
            began: record.began,
            deadline: record.deadline_ms.map(|time| time.div_ceil(1000)),
            trouble: record.trouble.clone(),
            reason: record.reason.clone(),
            results: results
                .iter()
                .map(|(step, result)| (*step, parse_with_rounding(result)))
                .collect(),
            interventions: record.interventions.clone(),
            waiting: waiting_calls(record),
            names: names.zip(0..).filter_map(|(name, number)| Some((name?, number))).collect(),
            exact: ExactJson { bodies, results },
        };

        Self { id: id.to_owned(), state, transaction }
    }

    fn serialize_exactly(&self) -> serde_json::Result<String> {
        let Transaction { work, exact, .. } = &self.transaction;
        let field = if matches!(work, Workflow::Saga { .. }) { "steps" } else { "reservations" };

        let rounded = serde_json::to_string(self)?;
        let mut document: RawObject<'_> = from_str(&rounded)?;
        let mut branches: Vec<RawObject<'_>> = from_str(document[field].get())?;

        for (branch, body) in branches.iter_mut().zip(&exact.bodies) {
            branch.insert("body".to_owned(), body);
        }
        let branches = to_raw_value(&branches)?;
        document.insert(field.to_owned(), &branches);

        let results = to_raw_value(&exact.results)?;
        if !exact.results.is_empty() {
            document.insert("results".to_owned(), &results);
        }
        serde_json::to_string(&document)
    }
}

fn waiting_calls(record: &Record) -> Vec<WaitingCall> {
    if record.ended.is_some() {
        return Vec::new();
    }

    let waiting = |call @ (operation, branch)| {
        let attempts = record.attempts_for(call);
        let until = Some(attempts.wait_end().as_secs());
        let (awaits, until) = if attempts.is_accepted {
            (Awaited::Callback, until)
        } else if attempts.is_sent && record.address(call).is_some_and(is_wait) {
            (Awaited::Time, until)
        } else {
            record.lane.as_ref().map(|_| (Awaited::Service, None))?
        };
        Some(WaitingCall { operation, branch, awaits, until })
    };
    record.due_calls().into_iter().filter_map(waiting).collect()
}

fn workflow(record: &Record) -> Workflow {
    let step = |branch: &Branch| Step {
        action: branch.action.clone().unwrap_or_default(),
        undo: branch.undo.clone().unwrap_or_default(),
        after: branch.after.clone(),
        body: parse_with_rounding(&branch.body),
    };
    let reservation = |branch: &Branch| Reservation {
        confirm: branch.confirm.clone().unwrap_or_default(),
        cancel: branch.cancel.clone().unwrap_or_default(),
        body: parse_with_rounding(&branch.body),
    };
    match record.kind {
        Kind::Saga => Workflow::Saga {
            saga: Saga { steps: record.steps.iter().map(step).collect() },
            answers: record.answers.clone(),
            is_cancelled: record.is_cancelled,
        },
        Kind::Tcc => Workflow::Tcc {
            reservations: record.reservations.iter().map(reservation).collect(),
            is_confirmed: record.is_confirmed,
            settled: record.settled.clone(),
        },
    }
}
