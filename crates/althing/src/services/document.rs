use std::collections::BTreeSet;

use althing_atomic_commit::Decision;
use althing_atomic_commit::saga::{self, Outcome, Plan, Response};
use althing_atomic_commit::tcc::{self, Tcc};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::body;
use crate::{Error, ErrorKind};

/// The most steps of a saga. Every answer has the whole plan gone through.
const STEPS_MAX: usize = 1_000;

/// So long, in bytes, is what is kept of a transaction at most when something is added to it.
/// The smallest of the engines takes twice as much, which leaves room for the answers.
const BYTES_MAX: usize = 512 << 10;

/// A plan whose steps are all done, or all undone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Saga {
    /// The steps, at most 1,000. Each waits for those that it names, which stand before it.
    pub steps: Vec<Step>,
}

/// A step of a [`Saga`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The URL that does it.
    #[serde(rename = "do")]
    pub action: String,
    /// The URL that undoes it.
    pub undo: String,
    /// The steps that have to be done before, counted from zero; the one before it if not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<BTreeSet<usize>>,
    /// What both are sent.
    #[serde(default)]
    pub body: Value,
}

/// Something that a client will reserve at a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// The URL that makes use of it.
    pub confirm: String,
    /// The URL that lets it go.
    pub cancel: String,
    /// What both are sent.
    #[serde(default)]
    pub body: Value,
}

/// What a transaction does, and how far it is: all that has to be remembered of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Work {
    /// A saga, with the answers that have come, in their order.
    Saga {
        /// The plan.
        #[serde(flatten)]
        saga: Saga,
        /// Each as the operation, the step, and whether it was refused.
        answers: Vec<(Operation, usize, bool)>,
        /// Somebody wants it undone.
        is_cancelled: bool,
    },
    /// Reservations.
    Tcc {
        /// What was announced.
        reservations: Vec<Reservation>,
        /// Whether they are to be confirmed, once that is decided.
        is_confirmed: Option<bool>,
        /// Those that have been confirmed or cancelled.
        settled: BTreeSet<usize>,
    },
}

/// A transaction as it is kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// What it does.
    #[serde(flatten)]
    pub work: Work,
    /// What tells a saga from one that had its name before: services remember what they have done.
    /// Nothing where clients call the services too, who know the name alone.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) run: String,
    /// When it began, in seconds since 1970.
    pub began: u64,
    /// It is undone if it has not ended, or was not submitted, by then; in seconds since 1970.
    pub deadline: Option<u64>,
    /// The calls that services have not answered for a while.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trouble: Vec<Trouble>,
    /// The exact text of each body in `work`.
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

/// Distinguishes a transaction from others that had or will have its name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Generation {
    #[serde(default)]
    run: String,
    began: u64,
}

/// A call that comes again and again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trouble {
    /// What the service is asked to do.
    pub operation: Operation,
    /// Of which step or reservation, counted from zero.
    pub branch: usize,
    /// What came instead of an answer, when it was noted last.
    pub error: String,
}

impl Trouble {
    const fn call(&self) -> Call {
        (self.operation, self.branch)
    }
}

impl Transaction {
    /// Reads the stored form.
    pub(super) fn decode(stored: &[u8]) -> serde_json::Result<Self> {
        let transaction: Self = serde_json::from_slice(stored)?;
        let bodies = body::extract(&String::from_utf8_lossy(stored), transaction.work.field())?;
        Ok(Self { bodies, ..transaction })
    }

    /// The stored form.
    pub(super) fn encode(&self) -> Vec<u8> {
        body::insert(self, self.work.field(), &self.bodies).expect("bodies are JSON").into_bytes()
    }

    /// Whether a request for `other` repeats the request for this transaction.
    pub(super) fn is_same_request(&self, other: &Self) -> bool {
        let canonical = |body: &String| body::canonical(body).ok();
        match (&self.work, &other.work) {
            (Work::Saga { saga, .. }, Work::Saga { saga: again, .. }) => {
                saga == again
                    && self.bodies.iter().map(canonical).eq(other.bodies.iter().map(canonical))
            }
            (Work::Tcc { .. }, Work::Tcc { .. }) => true,
            _ => false,
        }
    }

    pub(super) fn generation(&self) -> Generation {
        Generation { run: self.run.clone(), began: self.began }
    }

    /// What services know it by that was submitted as `id`.
    pub(super) fn name(&self, id: &str) -> String {
        if self.run.is_empty() { id.to_owned() } else { format!("{id}.{}", self.run) }
    }

    /// What is kept of it, if that can be read again and leaves room for the answers.
    pub(super) fn checked(&self) -> Result<Vec<u8>, Error> {
        let kept = self.encode();
        if kept.len() > BYTES_MAX {
            let message =
                format!("the transaction would exceed the size limit of {BYTES_MAX} bytes");
            let hint = "send IDs in the request bodies instead of large data";
            return Err(Error::new(ErrorKind::Input, message).hint(hint));
        }
        // Any depth can be written, but not read.
        serde_json::from_slice::<Self>(&kept).map_err(|error| {
            Error::new(ErrorKind::Input, "a request body is nested too deeply").caused_by(error)
        })?;
        Ok(kept)
    }

    /// Notes why a call has no answer yet.
    pub(super) fn note(&mut self, call: Call, error: &str) {
        self.trouble.retain(|it| it.call() != call);
        let (operation, branch) = call;
        self.trouble.push(Trouble { operation, branch, error: error.to_owned() });
    }

    /// Forgets the trouble with calls that are not to be made any more.
    pub(super) fn tidy(&mut self) {
        if !self.trouble.is_empty() {
            let due = self.work.due();
            self.trouble.retain(|it| due.contains(&it.call()));
        }
    }
}

/// What a service is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// Do a step.
    Do,
    /// Undo it.
    Undo,
    /// Use what was reserved.
    Confirm,
    /// Let it go.
    Cancel,
}

impl Operation {
    /// What was promised has to be done.
    pub(super) const fn can_be_refused(self) -> bool {
        matches!(self, Self::Do)
    }

    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Do => "do",
            Self::Undo => "undo",
            Self::Confirm => "confirm",
            Self::Cancel => "cancel",
        }
    }
}

/// A call that is to be made until it is answered.
pub(super) type Call = (Operation, usize);

impl Saga {
    fn plan(&self) -> Result<Plan, Error> {
        let before = |place: usize| place.checked_sub(1).into_iter().collect();
        let steps = self.steps.iter().enumerate();
        let steps = steps.map(|(place, step)| step.after.clone().unwrap_or_else(|| before(place)));
        Plan::new(steps.collect()).map_err(|error| Error::new(ErrorKind::Input, error.to_string()))
    }
}

impl Work {
    /// A saga at its beginning.
    pub(super) fn saga(saga: Saga) -> Result<Self, Error> {
        if saga.steps.len() > STEPS_MAX {
            let message = format!("a saga has at most {STEPS_MAX} steps");
            return Err(Error::new(ErrorKind::Input, message));
        }
        saga.plan()?;
        for (number, step) in saga.steps.iter().enumerate() {
            check(&step.action, &format!("`do` of step {number}"))?;
            check(&step.undo, &format!("`undo` of step {number}"))?;
        }
        Ok(Self::Saga { saga, answers: Vec::new(), is_cancelled: false })
    }

    /// Reservations, of which there are none yet.
    pub(super) const fn tcc() -> Self {
        Self::Tcc { reservations: Vec::new(), is_confirmed: None, settled: BTreeSet::new() }
    }

    /// Announces a reservation; its number.
    pub(super) fn reserve(&mut self, reservation: Reservation) -> Result<usize, Error> {
        check(&reservation.confirm, "`confirm`")?;
        check(&reservation.cancel, "`cancel`")?;
        let Self::Tcc { reservations, is_confirmed: None, .. } = self else {
            let message =
                "the transaction does not accept reservations: it is already decided, or is a saga";
            return Err(Error::new(ErrorKind::Aborted, message));
        };
        reservations.push(reservation);
        Ok(reservations.len() - 1)
    }

    /// Decides that it is to be carried through, or not; an error if it is decided otherwise.
    pub(super) fn decide(&mut self, is_wanted: bool) -> Result<(), Error> {
        let holds = match self {
            Self::Tcc { is_confirmed, .. } => *is_confirmed.get_or_insert(is_wanted),
            Self::Saga { .. } if is_wanted => {
                let message = "a saga cannot be confirmed: it runs automatically";
                return Err(Error::new(ErrorKind::Aborted, message));
            }
            Self::Saga { .. } => {
                let mut machine = self.machine();
                let turns = machine.cancel();
                if let Self::Saga { is_cancelled, .. } = self {
                    *is_cancelled |= turns;
                }
                !turns
            }
        };
        if holds == is_wanted {
            return Ok(());
        }
        let message = if holds {
            "the transaction is already confirmed or completed"
        } else {
            "the transaction is already cancelled"
        };
        Err(Error::new(ErrorKind::Aborted, message))
    }

    /// The calls that are to be made now.
    pub(super) fn due(&self) -> Vec<Call> {
        match self {
            Self::Saga { .. } => self.machine().due().into_iter().map(call).collect(),
            Self::Tcc { .. } => {
                let settle = |due| match due {
                    tcc::Call::Confirm(number) => (Operation::Confirm, number),
                    tcc::Call::Cancel(number) => (Operation::Cancel, number),
                };
                self.tcc_machine().due().into_iter().map(settle).collect()
            }
        }
    }

    /// Takes an answer in; whether it is news.
    pub(super) fn answered(&mut self, (operation, number): Call, is_refused: bool) -> bool {
        if !self.due().contains(&(operation, number)) {
            return false;
        }
        match self {
            Self::Saga { answers, .. } => answers.push((operation, number, is_refused)),
            Self::Tcc { settled, .. } => _ = settled.insert(number),
        }
        true
    }

    /// Whether all was done or, if not, all undone; `None` while there is something to do.
    pub fn ending(&self) -> Option<bool> {
        match self {
            Self::Saga { .. } => self.machine().ending().map(|ending| ending == Outcome::Completed),
            Self::Tcc { is_confirmed, .. } => is_confirmed.filter(|_| self.tcc_machine().is_over()),
        }
    }

    /// Whether it can still be undone because it took too long.
    pub(super) fn can_expire(&self) -> bool {
        match self {
            Self::Saga { .. } => {
                self.machine().due().iter().any(|due| matches!(due, saga::Call::Do(_)))
            }
            Self::Tcc { is_confirmed, .. } => is_confirmed.is_none(),
        }
    }

    /// The JSON field that lists the branches.
    pub(super) const fn field(&self) -> &'static str {
        match self {
            Self::Saga { .. } => "steps",
            Self::Tcc { .. } => "reservations",
        }
    }

    /// The URL to call.
    pub(super) fn target(&self, (operation, number): Call) -> Option<&str> {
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

    fn machine(&self) -> saga::Saga {
        let Self::Saga { saga, answers, is_cancelled } = self else {
            return saga::Saga::new(Plan::parallel(0));
        };
        let mut machine = saga::Saga::new(saga.plan().expect("it was checked when it came in"));
        // Nothing is done any more once something is undone, so this is the order they came in.
        let (doing, undoing): (Vec<_>, Vec<_>) =
            answers.iter().copied().partition(|(operation, ..)| *operation == Operation::Do);
        let answer = |is_refused| if is_refused { Response::Refused } else { Response::Done };
        for (_, step, is_refused) in doing {
            machine.answered(saga::Call::Do(step), answer(is_refused));
        }
        if *is_cancelled {
            machine.cancel();
        }
        for (_, step, _) in undoing {
            machine.answered(saga::Call::Undo(step), Response::Done);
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
                machine.settled(call);
            }
        }
        machine
    }
}

const fn call(due: saga::Call) -> Call {
    match due {
        saga::Call::Do(step) => (Operation::Do, step),
        saga::Call::Undo(step) => (Operation::Undo, step),
    }
}

/// The error names the field and not the URL, which may contain a password.
fn check(url: &str, field: &str) -> Result<(), Error> {
    let cause = match reqwest::Url::parse(url) {
        Ok(parsed) if matches!(parsed.scheme(), "http" | "https") => return Ok(()),
        Ok(_) => "unsupported scheme".to_owned(),
        Err(error) => error.to_string(),
    };
    let error = Error::new(ErrorKind::Input, format!("{field} is not a service URL: {cause}"));
    Err(error.hint("write http://HOST/PATH or https://HOST/PATH"))
}
