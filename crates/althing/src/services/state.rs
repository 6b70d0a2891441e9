//! The state of a saga or TCC transaction. Its JSON form is a stored format.

use std::collections::BTreeSet;

use althing_atomic_commit::Decision;
use althing_atomic_commit::saga::{self, Outcome, Plan, Response};
use althing_atomic_commit::tcc::{self, Tcc};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::body;
use crate::{Error, ErrorKind};

/// Maximum steps of a saga. Each response replays the whole plan.
const STEPS_MAX: usize = 1_000;

/// Maximum stored size of a transaction, in bytes, on creation or a new reservation. Every engine
/// accepts at least twice this size, which leaves room for the responses.
const TRANSACTION_BYTES_MAX: usize = 512 << 10;

/// A sequence or graph of steps that are either all done or all undone.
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
    /// The URL that compensates for the step.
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

/// The stored state of a saga or TCC transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// The definition and progress.
    #[serde(flatten)]
    pub work: Workflow,
    /// Random suffix that distinguishes sagas with the same ID, because services remember calls.
    /// Empty for TCC, whose clients call the services too and know only the ID.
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
    /// The exact JSON text of each body in `work`.
    #[serde(skip)]
    pub(super) bodies: Vec<String>,
}

/// Ignores the text of the bodies, so that a transaction equals its serialized copy.
impl PartialEq for Transaction {
    fn eq(&self, other: &Self) -> bool {
        let Self { work, run, began, deadline, trouble, bodies: _ } = self;
        (work, run, began, deadline, trouble)
            == (&other.work, &other.run, &other.began, &other.deadline, &other.trouble)
    }
}

/// Distinguishes a transaction from earlier or later ones with the same ID.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Generation {
    #[serde(default)]
    run: String,
    began: u64,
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
    const fn call(&self) -> Call {
        (self.operation, self.branch)
    }
}

impl Transaction {
    /// Parses the stored form.
    pub(super) fn decode(stored: &[u8]) -> serde_json::Result<Self> {
        let transaction: Self = serde_json::from_slice(stored)?;
        let bodies = body::branch_bodies(
            &String::from_utf8_lossy(stored),
            transaction.work.branches_field(),
        )?;
        Ok(Self { bodies, ..transaction })
    }

    /// Returns the stored form.
    pub(super) fn encode(&self) -> Vec<u8> {
        body::serialize_with_bodies(self, self.work.branches_field(), &self.bodies)
            .expect("bodies are valid JSON")
            .into_bytes()
    }

    /// Returns whether `other` is a retry of the request that created this transaction.
    pub(super) fn is_same_request(&self, other: &Self) -> bool {
        let canonical = |body: &String| body::canonical(body).ok();
        match (&self.work, &other.work) {
            (Workflow::Saga { saga, .. }, Workflow::Saga { saga: again, .. }) => {
                saga == again
                    && self.bodies.iter().map(canonical).eq(other.bodies.iter().map(canonical))
            }
            (Workflow::Tcc { .. }, Workflow::Tcc { .. }) => true,
            _ => false,
        }
    }

    pub(super) fn generation(&self) -> Generation {
        Generation { run: self.run.clone(), began: self.began }
    }

    /// Returns the value of the `althing-transaction` header for the transaction `id`.
    pub(super) fn transaction_header(&self, id: &str) -> String {
        if self.run.is_empty() { id.to_owned() } else { format!("{id}.{}", self.run) }
    }

    /// Returns the stored form. Fails if it is too large or could not be parsed again.
    pub(super) fn encode_checked(&self) -> Result<Vec<u8>, Error> {
        let encoded = self.encode();
        if encoded.len() > TRANSACTION_BYTES_MAX {
            let message = format!(
                "the transaction would exceed the size limit of {TRANSACTION_BYTES_MAX} bytes"
            );
            let hint = "send IDs in the request bodies instead of large data";
            return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        }
        // `serde_json` limits nesting when parsing, but not when serializing.
        serde_json::from_slice::<Self>(&encoded).map_err(|error| {
            Error::new(ErrorKind::Input, "a request body is nested too deeply").with_source(error)
        })?;
        Ok(encoded)
    }

    /// Records the latest error of a call.
    pub(super) fn record_failure(&mut self, call: Call, error: &str) {
        self.trouble.retain(|it| it.call() != call);
        let (operation, branch) = call;
        self.trouble.push(FailingCall { operation, branch, error: error.to_owned() });
    }

    /// Removes the recorded errors of calls that are no longer due.
    pub(super) fn prune_failures(&mut self) {
        if !self.trouble.is_empty() {
            let due = self.work.due_calls();
            self.trouble.retain(|it| due.contains(&it.call()));
        }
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
    /// Returns whether a service may refuse. Undo, confirm and cancel are retried until they
    /// succeed.
    pub(super) const fn is_refusable(self) -> bool {
        matches!(self, Self::Do)
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Do => "do",
            Self::Undo => "undo",
            Self::Confirm => "confirm",
            Self::Cancel => "cancel",
        }
    }
}

/// An operation and the index of its step or reservation.
pub(super) type Call = (Operation, usize);

impl Saga {
    fn plan(&self) -> Result<Plan, Error> {
        let before = |index: usize| index.checked_sub(1).into_iter().collect();
        let steps = self.steps.iter().enumerate();
        let steps = steps.map(|(index, step)| step.after.clone().unwrap_or_else(|| before(index)));
        Plan::new(steps.collect()).map_err(|error| Error::new(ErrorKind::Input, error.to_string()))
    }
}

impl Workflow {
    /// Validates a saga and returns its initial state.
    pub(super) fn saga(saga: Saga) -> Result<Self, Error> {
        if saga.steps.len() > STEPS_MAX {
            let message = format!("a saga has at most {STEPS_MAX} steps");
            return Err(Error::new(ErrorKind::Input, message));
        }
        saga.plan()?;
        for (number, step) in saga.steps.iter().enumerate() {
            check_url(&step.action, &format!("`do` of step {number}"))?;
            check_url(&step.undo, &format!("`undo` of step {number}"))?;
        }
        Ok(Self::Saga { saga, answers: Vec::new(), is_cancelled: false })
    }

    /// Returns a TCC transaction without reservations.
    pub(super) const fn tcc() -> Self {
        Self::Tcc { reservations: Vec::new(), is_confirmed: None, settled: BTreeSet::new() }
    }

    /// Registers a reservation and returns its branch number.
    pub(super) fn reserve(&mut self, reservation: Reservation) -> Result<usize, Error> {
        check_url(&reservation.confirm, "`confirm`")?;
        check_url(&reservation.cancel, "`cancel`")?;
        let Self::Tcc { reservations, is_confirmed: None, .. } = self else {
            let message =
                "the transaction does not accept reservations: it is already decided, or is a saga";
            return Err(Error::new(ErrorKind::Aborted, message));
        };
        reservations.push(reservation);
        Ok(reservations.len() - 1)
    }

    /// Decides to confirm or to cancel. Fails if the opposite is already decided.
    pub(super) fn decide(&mut self, should_commit: bool) -> Result<(), Error> {
        let is_committed = match self {
            Self::Tcc { is_confirmed, .. } => *is_confirmed.get_or_insert(should_commit),
            Self::Saga { .. } if should_commit => {
                let message = "a saga cannot be confirmed: it runs automatically";
                return Err(Error::new(ErrorKind::Aborted, message));
            }
            Self::Saga { .. } => {
                let mut machine = self.saga_machine();
                let is_cancellable = machine.cancel();
                if let Self::Saga { is_cancelled, .. } = self {
                    *is_cancelled |= is_cancellable;
                }
                !is_cancellable
            }
        };
        if is_committed == should_commit {
            return Ok(());
        }
        let message = if is_committed {
            "the transaction is already confirmed or completed"
        } else {
            "the transaction is already cancelled"
        };
        Err(Error::new(ErrorKind::Aborted, message))
    }

    /// Returns the calls that can be made now and have no recorded response.
    pub(super) fn due_calls(&self) -> Vec<Call> {
        match self {
            Self::Saga { .. } => {
                self.saga_machine().due().into_iter().map(from_saga_call).collect()
            }
            Self::Tcc { .. } => {
                let settle = |due| match due {
                    tcc::Call::Confirm(number) => (Operation::Confirm, number),
                    tcc::Call::Cancel(number) => (Operation::Cancel, number),
                };
                self.tcc_machine().due().into_iter().map(settle).collect()
            }
        }
    }

    /// Records a response. Returns `false` if the call was not due.
    pub(super) fn record_response(&mut self, (operation, number): Call, is_refused: bool) -> bool {
        if !self.due_calls().contains(&(operation, number)) {
            return false;
        }
        match self {
            Self::Saga { answers, .. } => answers.push((operation, number, is_refused)),
            Self::Tcc { settled, .. } => _ = settled.insert(number),
        }
        true
    }

    /// Returns the state of each branch, with the URL that performs or confirms it. A step is
    /// `open`, `done`, `refused` or `undone`, and a reservation is `open` or `settled`.
    pub fn branch_states(&self) -> Vec<(&'static str, &str)> {
        match self {
            Self::Saga { saga, answers, .. } => {
                let state = |number| match answers.iter().rfind(|it| it.1 == number) {
                    // A refused step caused the rollback, so show that. It is undone too, but only
                    // as a precaution.
                    _ if answers.contains(&(Operation::Do, number, true)) => "refused",
                    None => "open",
                    Some((Operation::Undo, ..)) => "undone",
                    Some(_) => "done",
                };
                (0..).zip(&saga.steps).map(|(number, it)| (state(number), &*it.action)).collect()
            }
            Self::Tcc { reservations, settled, .. } => {
                let state = |number| if settled.contains(&number) { "settled" } else { "open" };
                (0..).zip(reservations).map(|(number, it)| (state(number), &*it.confirm)).collect()
            }
        }
    }

    /// Returns `Some(true)` if all branches are done, `Some(false)` if all are undone, and `None`
    /// while the transaction is unfinished.
    pub fn outcome(&self) -> Option<bool> {
        match self {
            Self::Saga { .. } => {
                self.saga_machine().outcome().map(|outcome| outcome == Outcome::Completed)
            }
            Self::Tcc { is_confirmed, .. } => {
                is_confirmed.filter(|_| self.tcc_machine().is_complete())
            }
        }
    }

    /// Former name of [`Self::outcome`].
    #[deprecated(since = "0.2.0", note = "use `outcome`")]
    pub fn ending(&self) -> Option<bool> {
        self.outcome()
    }

    /// Returns whether the deadline can still cancel the transaction.
    pub(super) fn can_expire(&self) -> bool {
        match self {
            Self::Saga { .. } => {
                self.saga_machine().due().iter().any(|due| matches!(due, saga::Call::Do(_)))
            }
            Self::Tcc { is_confirmed, .. } => is_confirmed.is_none(),
        }
    }

    /// Returns the name of the JSON field that lists the branches.
    pub(super) const fn branches_field(&self) -> &'static str {
        match self {
            Self::Saga { .. } => "steps",
            Self::Tcc { .. } => "reservations",
        }
    }

    /// Returns the URL for a call.
    pub(super) fn url_of(&self, (operation, number): Call) -> Option<&str> {
        match self {
            Self::Saga { saga, .. } => {
                let step = saga.steps.get(number)?;
                let url = if operation == Operation::Do { &step.action } else { &step.undo };
                Some(url)
            }
            Self::Tcc { reservations, .. } => {
                let it = reservations.get(number)?;
                let url = if operation == Operation::Confirm { &it.confirm } else { &it.cancel };
                Some(url)
            }
        }
    }

    fn saga_machine(&self) -> saga::Saga {
        let Self::Saga { saga, answers, is_cancelled } = self else {
            return saga::Saga::new(Plan::parallel(0));
        };
        let mut machine =
            saga::Saga::new(saga.plan().expect("the plan was validated on submission"));
        // No `do` is recorded after an `undo`, so this preserves the order of arrival.
        let (doing, undoing): (Vec<_>, Vec<_>) =
            answers.iter().copied().partition(|(operation, ..)| *operation == Operation::Do);
        let answer = |is_refused| if is_refused { Response::Refused } else { Response::Done };
        for (_, step, is_refused) in doing {
            machine.record_response(saga::Call::Do(step), answer(is_refused));
        }
        if *is_cancelled {
            machine.cancel();
        }
        for (_, step, _) in undoing {
            machine.record_response(saga::Call::Undo(step), Response::Done);
        }
        machine
    }

    fn tcc_machine(&self) -> Tcc {
        let mut machine = Tcc::default();
        if let Self::Tcc { reservations, is_confirmed: Some(is_confirmed), settled } = self {
            for _ in reservations {
                machine.enlist();
            }
            let decision = if *is_confirmed { Decision::Commit } else { Decision::Abort };
            machine.decide(decision);
            for number in settled {
                let call = match decision {
                    Decision::Commit => tcc::Call::Confirm(*number),
                    Decision::Abort => tcc::Call::Cancel(*number),
                };
                machine.record_ack(call);
            }
        }
        machine
    }
}

const fn from_saga_call(due: saga::Call) -> Call {
    match due {
        saga::Call::Do(step) => (Operation::Do, step),
        saga::Call::Undo(step) => (Operation::Undo, step),
    }
}

/// Validates a service URL. The error names the field, because the URL may contain a password.
fn check_url(url: &str, field: &str) -> Result<(), Error> {
    let cause = match reqwest::Url::parse(url) {
        Ok(parsed) if matches!(parsed.scheme(), "http" | "https") => return Ok(()),
        Ok(_) => "unsupported scheme".to_owned(),
        Err(error) => error.to_string(),
    };
    let error = Error::new(ErrorKind::Input, format!("{field} is not a service URL: {cause}"));
    Err(error.with_hint("write http://HOST/PATH or https://HOST/PATH"))
}
