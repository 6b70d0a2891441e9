//! The stored form of a saga or TCC transaction, and its decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher as _;
use std::ops::Not;
use std::time::{Duration, UNIX_EPOCH};

use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_work::queue::Message;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::attempts::Attempts;
use super::branch::Branch;
use super::headers::Headers;
use super::machines::{self, Call, StateMachine};
use super::pivot::PivotRequests;
use super::{FailingCall, Intervention, Operation, body, migration};
use crate::tasks::step::new_turn_id;

pub(super) const FORMAT: Format = Format { subject: "the transaction", number: 2 };
/// Maximum stored size of a transaction, in bytes, on creation or a new reservation. Every engine
/// accepts at least twice this size, which leaves room for the answers.
const RECORD_BYTES_MAX: usize = 512 << 10;

/// One struct has the fields of both kinds, because serde keeps no JSON text in a tagged enum.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) kind: Kind,
    #[serde(default)]
    pub(super) steps: Vec<Branch>,
    /// In order of arrival: the operation, the step, and whether it was refused.
    #[serde(default)]
    pub(super) answers: Vec<(Operation, usize, bool)>,
    #[serde(default)]
    pub(super) is_cancelled: bool,
    #[serde(default)]
    pub(super) reservations: Vec<Branch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) is_confirmed: Option<bool>,
    #[serde(default)]
    pub(super) settled: BTreeSet<usize>,
    /// Distinguishes sagas with the same ID, because services remember calls. It is empty for TCC,
    /// whose clients call the services too and know only the ID.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) run: String,
    /// In Unix seconds, as `ended` is.
    pub(super) began: u64,
    /// In Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deadline_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) trouble: Vec<FailingCall>,

    /// The ID of the message whose holder makes the calls. Any other message is outdated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) turn: Option<String>,
    #[serde(default, skip_serializing_if = "Headers::is_empty")]
    pub(super) trace: Headers,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) attempts: Vec<Attempts>,
    #[serde(default, skip_serializing_if = "PivotRequests::is_empty")]
    pub(super) pivot_requests: PivotRequests,
    /// The former addresses of tasks whose messages can still wait there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) abandoned: Vec<(String, Attempts)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) results: BTreeMap<usize, Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) interventions: Vec<Intervention>,
    /// The steps that a person has done. Their services' barriers would pass over an undo.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) done_by_hand: BTreeSet<usize>,
    /// The [`Record::fingerprint`] from before an address has changed, or a body has moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) submitted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ended: Option<u64>,

    /// Whether a turn has copied the bodies before it wrote this.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) has_copied_bodies: bool,
    /// The key of the turn's message, while it is [parked](super::parking).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lane: Option<String>,
    /// The refusal that a callback has given its pivot. It counts once no request can arrive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pending_refusal: Option<String>,
    /// The number of reservations that it had when its client began it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) earlier_reservations: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    #[default]
    Saga,
    Tcc,
}

impl Record {
    pub(super) fn new(kind: Kind, time_limit: Option<Duration>) -> Self {
        let now = unix_time();
        let end = time_limit.map(|limit| now.saturating_add(limit.max(Duration::from_secs(1))));
        let deadline_ms = end.map(|end| u64::try_from(end.as_millis()).unwrap_or(u64::MAX));
        let began = now.as_secs();

        let run = match kind {
            Kind::Saga => format!("{:08x}", rand::random::<u32>()),
            Kind::Tcc => String::new(),
        };
        Self { kind, run, began, deadline_ms, turn: Some(new_turn_id()), ..Self::default() }
    }

    pub(super) fn decode(id: &str, stored: &[u8]) -> Result<Self, Error> {
        let format = FORMAT.check_json(id, stored).map_err(newer_error)?;
        let mut decoded = serde_json::from_slice(stored).and_then(Self::validated);
        if format == Format::FIRST {
            decoded = decoded.and_then(|record| migration::from_format_1(record, stored));
        }
        decoded.map_err(|error| undecodable_error(id, error))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        FORMAT.mark(serde_json::to_vec(self).expect("a record has a form in JSON"))
    }

    pub(super) fn encode_checked(&self) -> Result<Vec<u8>, Error> {
        Some(self.encode()).filter(|bytes| bytes.len() <= RECORD_BYTES_MAX).ok_or_else(|| {
            let message =
                format!("the transaction would exceed the size limit of {RECORD_BYTES_MAX} bytes");
            Error::new(ErrorKind::Input, message)
                .with_hint("send IDs in the request bodies instead of large data")
        })
    }

    pub(super) fn branches(&self) -> &[Branch] {
        if self.kind == Kind::Saga { &self.steps } else { &self.reservations }
    }

    pub(super) fn branches_mut(&mut self) -> &mut [Branch] {
        if self.kind == Kind::Saga { &mut self.steps } else { &mut self.reservations }
    }

    pub(super) fn address(&self, (operation, number): Call) -> Option<&str> {
        self.branches().get(number)?.address(operation)
    }

    /// Returns the value of the header `althing-transaction`.
    pub(super) fn transaction_header_value(&self, id: &str) -> String {
        if self.run.is_empty() { id.to_owned() } else { format!("{id}.{}", self.run) }
    }

    /// Returns the key that all attempts at a call share. It also names a barrier's row.
    pub(super) fn call_key(&self, id: &str, (operation, number): Call) -> String {
        format!("{}/{number}/{operation}", self.transaction_header_value(id))
    }

    /// Names a new turn, which outdates the holder of the last.
    pub(super) fn renew_turn(&mut self) {
        self.turn = Some(new_turn_id());
        self.lane = None;
    }

    /// Returns the message of its turn.
    pub(super) fn turn_message(&self, id: &str) -> Option<Message> {
        let mut message = Message::new(id).id(self.turn.as_ref()?);
        message.key.clone_from(&self.lane);
        Some(message)
    }

    /// Returns the Unix time at which a turn next has something to do.
    pub(super) fn wake_time(&self) -> Duration {
        let calls = self.due_calls().into_iter().map(|call| self.attempts_for(call).wait_end());
        calls.chain(self.effective_deadline()).min().unwrap_or(Duration::MAX)
    }

    /// Identifies the request that has created it. A repeated one can have newer headers.
    pub(super) fn fingerprint(&self) -> u64 {
        self.submitted.unwrap_or_else(|| {
            let steps = Vec::from_iter(self.steps.iter().map(|step| {
                (
                    step.pivot,
                    &step.action,
                    &step.undo,
                    &step.after,
                    &step.inputs,
                    body::normalize(step.body.get()).ok(),
                )
            }));

            let mut hasher = fnv::FnvHasher::default();
            hasher.write(&serde_json::to_vec(&(self.kind, steps)).expect("it has a form in JSON"));
            hasher.finish()
        })
    }

    pub(super) fn due_calls(&self) -> Vec<Call> {
        self.replay_state_machine().due_calls()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.ended.is_some() || self.replay_state_machine().outcome().is_some()
    }

    /// Returns the deadline, if it can still cancel the transaction.
    pub(super) fn effective_deadline(&self) -> Option<Duration> {
        let deadline = self.exact_deadline()?;
        (self.certain_outcome().is_none() && self.reached_pivot().is_none()).then_some(deadline)
    }

    pub(super) fn is_past_deadline(&self) -> bool {
        self.exact_deadline().is_some_and(|deadline| deadline <= unix_time())
    }

    pub(super) fn has_expired(&self) -> bool {
        self.is_past_deadline() && self.effective_deadline().is_some()
    }

    pub(super) fn confirm(&mut self) -> Result<(), Error> {
        let conflict = match (self.kind, self.certain_outcome()) {
            (Kind::Saga, _) => "a saga cannot be confirmed: it runs automatically",
            (_, Some(false)) => "the transaction is already cancelled",
            (_, Some(true)) => return Ok(()),
            (_, None) => {
                self.is_confirmed = Some(true);
                self.advance_and_mark_finished();
                return Ok(());
            }
        };
        Err(Error::new(ErrorKind::Aborted, conflict))
    }

    pub(super) fn cancel(&mut self) -> Result<(), Error> {
        let conflict = match (self.certain_outcome(), self.reached_pivot()) {
            (Some(true), _) => "the transaction is already confirmed or completed".to_owned(),
            (Some(false), _) => return Ok(()),
            (None, Some(step)) => format!("the saga has reached its pivot, step {step}"),
            (None, None) => {
                self.roll_back("it was cancelled".to_owned());
                return Ok(());
            }
        };
        Err(Error::new(ErrorKind::Aborted, conflict))
    }

    pub(super) fn expire(&mut self) {
        self.roll_back("its deadline has passed".to_owned());
    }

    pub(super) fn roll_back(&mut self, reason: String) {
        match self.kind {
            Kind::Saga => self.is_cancelled = true,
            Kind::Tcc => self.is_confirmed = Some(false),
        }
        self.reason = Some(reason);
        self.advance_and_mark_finished();
    }

    pub(super) fn is_refusable(&self, (operation, number): Call) -> bool {
        operation == Operation::Do && !self.steps.iter().take(number).any(|step| step.pivot)
    }

    /// Records that a due call has succeeded, or why it is refused.
    pub(super) fn record_answer(&mut self, (operation, number): Call, refusal: Option<String>) {
        // A late answer must not start the pivot.
        let has_expired = self.has_expired();

        match self.kind {
            Kind::Saga => self.answers.push((operation, number, refusal.is_some())),
            Kind::Tcc => _ = self.settled.insert(number),
        }
        self.reason = self.reason.take().or(refusal);
        if has_expired && self.certain_outcome().is_none() {
            self.expire()
        } else {
            self.advance_and_mark_finished()
        }
    }

    fn exact_deadline(&self) -> Option<Duration> {
        self.deadline_ms.map(Duration::from_millis)
    }

    /// Returns the pivot, if it may have started. It waits for all earlier steps.
    fn reached_pivot(&self) -> Option<usize> {
        self.steps.iter().position(|step| step.pivot).filter(|pivot| self.answers.len() >= *pivot)
    }

    /// Passes over the steps without an undo, and drops what is no longer needed.
    fn advance_and_mark_finished(&mut self) {
        let due = loop {
            let due = self.due_calls();
            let skipped = Vec::from_iter(due.iter().filter(|call| self.address(**call).is_none()));
            if skipped.is_empty() {
                break due;
            }
            self.answers.extend(skipped.iter().map(|(operation, step)| (*operation, *step, false)));
        };

        self.trouble.retain(|failing| due.contains(&failing.call()));
        if due.is_empty() {
            self.ended = Some(unix_time().as_secs());
            self.results = self.results_without_secrets();
            self.branches_mut().iter_mut().for_each(|branch| branch.headers.0.clear());
        }
    }

    /// Returns whether it ends as done, once that is certain.
    pub(super) fn certain_outcome(&self) -> Option<bool> {
        match self.kind {
            Kind::Tcc => self.is_confirmed,
            Kind::Saga
                if self.is_cancelled || self.answers.iter().any(|(.., is_refused)| *is_refused) =>
            {
                Some(false)
            }
            Kind::Saga => self.replay_state_machine().outcome(),
        }
    }

    fn replay_state_machine(&self) -> StateMachine {
        let steps = self.steps.iter().map(|step| &step.after);
        match self.kind {
            Kind::Saga => StateMachine::replay_saga(steps, &self.answers, self.is_cancelled),
            Kind::Tcc => {
                StateMachine::replay_tcc(self.reservations.len(), self.is_confirmed, &self.settled)
            }
        }
    }

    fn validated(self) -> serde_json::Result<Self> {
        let is_whole = machines::build_plan(self.steps.iter().map(|step| &step.after)).is_ok()
            && self.answers.iter().all(|(_, step, _)| *step < self.steps.len())
            && self.steps.iter().all(|step| step.action.is_some())
            && self
                .reservations
                .iter()
                .all(|branch| branch.confirm.is_some() && branch.cancel.is_some());
        is_whole.then_some(self).ok_or_else(|| serde_json::Error::custom("a branch is incomplete"))
    }
}

pub(super) fn undecodable_error(id: &str, cause: serde_json::Error) -> Error {
    let message = format!("the stored state of transaction {id} is invalid");
    Error::new(ErrorKind::Server, message).with_source(cause)
}

/// The cause of the refusal of a newer format.
#[derive(Debug)]
struct Unread;

impl std::fmt::Display for Unread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a later version has stored it")
    }
}

impl std::error::Error for Unread {}

fn newer_error(refusal: Error) -> Error {
    refusal.with_source(Unread)
}

/// Returns whether `error` is that of a record which is damaged or newer, and is left alone.
pub(super) fn is_undecodable(error: &Error) -> bool {
    is_damaged(error) || std::error::Error::source(error).is_some_and(|it| it.is::<Unread>())
}

pub(super) fn is_damaged(error: &Error) -> bool {
    std::error::Error::source(error).is_some_and(|source| source.is::<serde_json::Error>())
}

/// Deadlines use the wall clock, because machines share them.
pub(super) fn unix_time() -> Duration {
    clock::system_time().duration_since(UNIX_EPOCH).unwrap_or_default()
}
