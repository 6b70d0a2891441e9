//! Converts a record into its public form.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::from_str;
use serde_json::value::{RawValue, to_raw_value};

use super::body::{RawObject, parse_with_rounding};
use super::branch::Branch;
use super::record::{Kind, Record};
use super::{Reservation, Saga, Step, Transaction, Workflow};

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
        let transaction = Transaction {
            work,
            run: record.run.clone(),
            began: record.began,
            deadline: record.deadline,
            trouble: record.trouble.clone(),
            reason: record.reason.clone(),
            results: record
                .results
                .iter()
                .map(|(step, result)| (*step, parse_with_rounding(result)))
                .collect(),
            interventions: record.interventions.clone(),
            exact: ExactJson { bodies, results: record.results.clone() },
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
