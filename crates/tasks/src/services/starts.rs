//! Starts a saga by a message, which can pass through an outbox.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::Message;
use althing_work::work::Failure;
use serde::{Deserialize, Serialize};

use super::body::invalid_json_error;
use super::plan::PlanJson;
use super::record::Record;
use super::{Coordinator, Plan, check_id, id_in_use_error};

/// Marks the message of a start, and has the saga's ID.
const START_HEADER: &str = "althing-saga";
/// The least number of its latest starts that a client remembers.
const REMEMBERED_STARTS_MIN: usize = 10_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The starts that one client has sent through an outbox. The client does not learn whether their
/// IDs were free, so it compares a saga with what it has sent before it trusts the outcome.
#[derive(Clone, Debug, Default)]
pub struct SentStarts(Arc<Mutex<Fingerprints>>);

#[derive(Debug, Default)]
struct Fingerprints {
    newer: HashMap<String, u64>,
    older: HashMap<String, u64>,
}

/// The body of the message.
#[derive(Serialize, Deserialize)]
struct StartMessage {
    id: String,
    saga: PlanJson,
    /// The time in the outbox counts too.
    deadline_ms: Option<u64>,
    /// In seconds. Only a stored message without `deadline_ms` has it.
    #[serde(skip_serializing)]
    deadline: Option<u64>,
}

impl SentStarts {
    /// Returns the message for [`STARTS_QUEUE`](super::STARTS_QUEUE).
    pub fn add(&self, id: &str, plan: Plan) -> Result<Message, Error> {
        check_id(id)?;
        let record = plan.clone().into_record()?;
        record.encode_checked()?;

        let Record { deadline_ms, .. } = record;
        let start =
            StartMessage { id: id.to_owned(), saga: plan.definition, deadline_ms, deadline: None };
        let body = serde_json::to_vec(&start).map_err(invalid_json_error)?;
        let fingerprint = record.fingerprint();

        let mut known = self.0.lock();
        if known.newer.len() == REMEMBERED_STARTS_MIN {
            known.older = std::mem::take(&mut known.newer);
        }
        known.newer.insert(start.id, fingerprint);
        Ok(Message::new(body).header(START_HEADER, id))
    }

    pub(super) fn fingerprint_of(&self, id: &str) -> Option<u64> {
        let known = self.0.lock();
        known.newer.get(id).or_else(|| known.older.get(id)).copied()
    }

    pub(super) fn remove(&self, id: &str) {
        let mut known = self.0.lock();
        known.newer.remove(id);
        known.older.remove(id);
    }

    /// Fails if this client has sent other steps under the ID.
    pub(super) fn check_same_plan(&self, id: &str, found: &Record) -> Result<(), Error> {
        let differs = self.fingerprint_of(id).is_some_and(|sent| sent != found.fingerprint());
        if differs { Err(id_in_use_error(id)) } else { Ok(()) }
    }
}

impl Coordinator {
    pub(super) async fn start_from_message(&self, message: &Message) -> Result<(), Failure> {
        let started = async {
            let StartMessage { id, saga, deadline, deadline_ms } =
                serde_json::from_slice(&message.body).map_err(invalid_json_error)?;
            let record = Plan::from(saga).with_trace_of(message).into_record()?;
            let deadline_ms = deadline_ms.or_else(|| deadline.map(super::migration::milliseconds));
            let mut record = Record { deadline_ms, ..record };
            if record.is_past_deadline() {
                record.expire();
            }
            self.create(&id, &record).await
        };

        started.await.map(drop).map_err(|error| match error.kind() {
            ErrorKind::Input | ErrorKind::Busy => Failure::reject(error),
            _ => Failure::retry_after(RETRY_PAUSE, error),
        })
    }
}

/// Returns whether a key of the engine holds a start. Some engines keep their queues in keys.
pub(super) fn is_stored_start(key: &str, value: &[u8]) -> bool {
    key.contains(super::STARTS_QUEUE) && String::from_utf8_lossy(value).contains(START_HEADER)
}

/// Returns what operators may see of a body. Of the start of a saga, that is only the ID.
pub fn shown_body(message: &Message) -> &[u8] {
    message.headers.get(START_HEADER).map_or(&message.body, String::as_bytes)
}
