//! The public API for submitting, deciding and inspecting sagas and TCC transactions.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tokio::sync::Notify;

use super::body;
use super::executor::{root_cause, run_executor};
use super::state::{Reservation, Saga, Transaction, Workflow};
use crate::{Althing, Error, ErrorKind, Kind, Page, Write};

/// Accepts sagas and TCC transactions and reports their status. Services are called only while some
/// process executes [`run`](Coordinator::run). Clones share their state.
///
/// ```no_run
/// use althing::services::{Coordinator, Saga, Step};
///
/// # async fn order() -> Result<(), althing::Error> {
/// let althing = althing::Althing::connect("sqlite:orders.db").await?;
/// let coordinator = Coordinator::new(&althing);
/// tokio::spawn(coordinator.clone().run());
/// let step = |service: &str| Step {
///     action: format!("http://{service}/reserve"),
///     undo: format!("http://{service}/release"),
///     after: None,
///     body: serde_json::json!({ "order": 17 }),
/// };
/// let saga = Saga { steps: vec![step("stock"), step("payment")] };
/// coordinator.submit("order-17", saga, None).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Coordinator(Arc<CoordinatorState>);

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

/// State shared by the coordinator and its tasks.
pub(super) struct CoordinatorState {
    pub(super) althing: Althing,
    pub(super) client: reqwest::Client,
    /// Wakes calls that are in backoff, so that they retry immediately.
    pub(super) retry_now: Notify,
}

/// Prefix of all transaction keys, and the name of the coordinators' election.
pub(super) const KEY_PREFIX: &str = "althing-transactions/";

impl Coordinator {
    /// Maximum duration of one HTTP call to a service.
    const CALL_TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a coordinator that stores its state in this engine. On a system without CA
    /// certificates it can call only `http://` services.
    pub fn new(althing: &Althing) -> Self {
        althing_tls::ensure_default_provider();
        let builder = || {
            reqwest::Client::builder()
                .timeout(Self::CALL_TIMEOUT)
                .redirect(reqwest::redirect::Policy::none())
        };
        let client = builder().build().unwrap_or_else(|error| {
            let cause = root_cause(error);
            tracing::warn!(cause, "calls to https:// services fail; install ca-certificates");
            builder().tls_certs_only([]).build().expect("this client loads no certificates")
        });
        Self(Arc::new(CoordinatorState {
            althing: althing.clone(),
            client,
            retry_now: Notify::new(),
        }))
    }

    /// Executes transactions by calling the services. Never returns. The coordinators of one engine
    /// elect a leader, and the others stand by.
    pub async fn run(self) {
        run_executor(self.0).await;
    }

    /// Submits a saga. It runs to its end even if the caller crashes. Submitting the same saga
    /// under the same ID again has no effect.
    ///
    /// The saga is undone if it has not completed within `timeout`.
    ///
    /// # Errors
    /// A different transaction has this ID, the ID or saga is invalid, or the engine is
    /// unreachable.
    pub async fn submit(
        &self,
        id: &str,
        saga: Saga,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        let bodies = saga.steps.iter().map(|step| step.body.to_string()).collect();
        self.create(id, Workflow::saga(saga)?, bodies, timeout).await
    }

    /// Submits a [`Saga`] given as JSON. Numbers in its bodies reach the services unchanged,
    /// whereas a [`serde_json::Value`] rounds them to 64 bits.
    ///
    /// # Errors
    /// As [`Coordinator::submit`], and [`ErrorKind::Input`] for invalid JSON or no steps.
    pub async fn submit_json(
        &self,
        id: &str,
        json: &str,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        let saga: Saga = serde_json::from_str(json).map_err(invalid_json)?;
        if saga.steps.is_empty() {
            let error = Error::new(ErrorKind::Input, "the saga has no steps");
            return Err(error.with_hint("add at least one step"));
        }
        let work = Workflow::saga(saga)?;
        let bodies = body::branch_bodies(json, work.branches_field())
            .and_then(|bodies| bodies.iter().map(|it| body::canonical(it)).collect());
        self.create(id, work, bodies.map_err(invalid_json)?, timeout).await
    }

    /// Begins a TCC (try-confirm-cancel) transaction. Never reuse its ID: services remember the
    /// calls made under it, even after the coordinator has deleted the transaction.
    ///
    /// The transaction is cancelled if it is not confirmed within `timeout`.
    ///
    /// # Errors
    /// The ID is invalid or belongs to a saga, or the engine is unreachable.
    pub async fn begin(&self, id: &str, timeout: Duration) -> Result<(), Error> {
        self.create(id, Workflow::tcc(), Vec::new(), Some(timeout)).await
    }

    /// Registers a reservation and returns its branch number. Send the `try` request to the service
    /// only after this succeeds.
    ///
    /// # Errors
    /// The transaction is already decided ([`ErrorKind::Aborted`]), does not exist, or would exceed
    /// 512 KiB. If the engine does not respond, the reservation may have been registered.
    pub async fn reserve(&self, id: &str, reservation: Reservation) -> Result<usize, Error> {
        let body = reservation.body.to_string();
        self.add_reservation(id, reservation, body).await
    }

    /// Registers a [`Reservation`] given as JSON. Numbers in its body reach the service unchanged.
    ///
    /// # Errors
    /// As [`Coordinator::reserve`], and [`ErrorKind::Input`] for invalid JSON.
    pub async fn reserve_json(&self, id: &str, json: &str) -> Result<usize, Error> {
        let reservation = serde_json::from_str(json).map_err(invalid_json)?;
        let body = body::branch_body(json).and_then(|body| body::canonical(&body));
        self.add_reservation(id, reservation, body.map_err(invalid_json)?).await
    }

    /// Confirms all reservations.
    ///
    /// # Errors
    /// The transaction is already cancelled ([`ErrorKind::Aborted`]) or does not exist, or the
    /// engine is unreachable.
    pub async fn confirm(&self, id: &str) -> Result<(), Error> {
        self.0.update(id, |it| it.work.decide(true)).await
    }

    /// Cancels all reservations, or undoes the steps of a saga.
    ///
    /// # Errors
    /// The transaction is already confirmed or completed ([`ErrorKind::Aborted`]) or does not
    /// exist, or the engine is unreachable.
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        self.0.update(id, |it| it.work.decide(false)).await
    }

    /// Returns the status of a transaction, or `None` if it does not exist.
    ///
    /// # Errors
    /// The engine is unreachable.
    pub async fn status(&self, id: &str) -> Result<Option<Status>, Error> {
        let found = self.0.read(id).await?;
        Ok(found.map(|(transaction, _)| Status::new(id, transaction)))
    }

    /// Returns all transactions, sorted by ID.
    ///
    /// # Errors
    /// The engine is unreachable.
    pub async fn list(&self) -> Result<Vec<Status>, Error> {
        let entries = self.0.althing.kv().list(KEY_PREFIX).await?;
        let status = |entry: crate::Entry| {
            let id = entry.key.strip_prefix(KEY_PREFIX)?;
            Some(Status::new(id, Transaction::decode(&entry.value).ok()?))
        };
        Ok(entries.into_iter().filter_map(status).collect())
    }

    /// Returns one page of IDs. Each has a revision, which changes whenever its status does.
    ///
    /// # Errors
    /// The engine is unreachable.
    pub async fn list_ids(&self, page: &Page) -> Result<Vec<(String, u64)>, Error> {
        self.0.althing.kv().list_names(KEY_PREFIX, page).await
    }

    /// Returns whether any process [runs](Self::run) a coordinator on this engine.
    ///
    /// # Errors
    /// The engine is unreachable.
    pub async fn is_running(&self) -> Result<bool, Error> {
        Ok(!self.0.althing.list_members(Kind::Election, KEY_PREFIX).await?.is_empty())
    }

    /// Deletes a finished transaction. Returns whether it existed.
    ///
    /// # Errors
    /// The transaction has not finished ([`ErrorKind::Busy`]), or the engine is unreachable.
    pub async fn forget(&self, id: &str) -> Result<bool, Error> {
        let Some((transaction, revision)) = self.0.read(id).await? else { return Ok(false) };
        if transaction.work.outcome().is_none() {
            return Err(Error::new(ErrorKind::Busy, format!("transaction {id} has not finished")));
        }
        let delete = Write::delete(key(id)).if_revision(revision);
        Ok(self.0.althing.kv().write(delete).await?.is_some())
    }

    /// Immediately retries all calls that are in backoff. Has an effect only on the leader.
    pub fn retry(&self) {
        self.0.retry_now.notify_waiters();
    }

    async fn add_reservation(
        &self,
        id: &str,
        reservation: Reservation,
        body: String,
    ) -> Result<usize, Error> {
        let reserve = |it: &mut Transaction| {
            let number = it.work.reserve(reservation.clone())?;
            it.bodies.push(body.clone());
            it.encode_checked().map(|_| number)
        };
        self.0.update(id, reserve).await
    }

    async fn create(
        &self,
        id: &str,
        work: Workflow,
        bodies: Vec<String>,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        check_id(id)?;
        let began = unix_seconds();
        let deadline = timeout.map(|timeout| began.saturating_add(timeout.as_secs().max(1)));
        let run = match work {
            Workflow::Saga { .. } => format!("{:08x}", rand::random::<u32>()),
            Workflow::Tcc { .. } => String::new(),
        };
        let transaction = Transaction { work, run, began, deadline, trouble: Vec::new(), bodies };
        let write = Write::put(key(id), transaction.encode_checked()?).if_absent();
        if self.0.althing.kv().write(write).await?.is_some() {
            return Ok(());
        }
        // A client that missed the response retries, so an identical request succeeds.
        if self.0.read(id).await?.is_some_and(|(found, _)| found.is_same_request(&transaction)) {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Busy,
            format!("a different transaction with the ID {id} already exists"),
        ))
    }
}

impl Status {
    /// Serializes the status with the numbers in its bodies as they were submitted.
    pub fn to_json(&self) -> String {
        let Transaction { work, bodies, .. } = &self.transaction;
        body::serialize_with_bodies(self, work.branches_field(), bodies)
            .expect("bodies are valid JSON")
    }

    fn new(id: &str, transaction: Transaction) -> Self {
        let state = match (transaction.work.outcome(), &transaction.work) {
            (Some(true), _) => "done",
            (Some(false), _) => "undone",
            (None, Workflow::Tcc { is_confirmed: None, .. }) => "open",
            (None, _) => "running",
        };
        Self { id: id.to_owned(), state, transaction }
    }
}

impl CoordinatorState {
    /// Returns a transaction and the revision of its entry.
    pub(super) async fn read(&self, id: &str) -> Result<Option<(Transaction, u64)>, Error> {
        let Some(entry) = self.althing.kv().get(&key(id)).await? else { return Ok(None) };
        let transaction = Transaction::decode(&entry.value).map_err(|error| {
            let message = format!("the stored state of transaction {id} is invalid");
            Error::new(ErrorKind::Server, message).with_source(error)
        })?;
        Ok(Some((transaction, entry.revision)))
    }

    /// Updates a transaction by compare-and-swap, and retries on conflict.
    pub(super) async fn update<T>(
        &self,
        id: &str,
        mut change: impl FnMut(&mut Transaction) -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            let Some((mut transaction, revision)) = self.read(id).await? else {
                return Err(Error::new(ErrorKind::Input, format!("there is no transaction {id}")));
            };
            let before = transaction.clone();
            let done = change(&mut transaction)?;
            transaction.prune_failures();
            if transaction == before {
                return Ok(done);
            }
            let value = transaction.encode();
            let write = Write::put(key(id), value).if_revision(revision);
            if self.althing.kv().write(write).await?.is_some() {
                return Ok(done);
            }
        }
    }
}

/// Converts a JSON error. Omits any string that the parser quotes, because it can be a URL with a
/// password.
fn invalid_json(error: serde_json::Error) -> Error {
    let mut cause = error.to_string();
    if let (Some(first), Some(last)) = (cause.find(" \""), cause.rfind('"')) {
        cause.replace_range(first..=last, "");
    }
    Error::new(ErrorKind::Input, format!("invalid JSON: {cause}"))
}

/// Validates an ID, which is used in HTTP headers and in rows of the services' databases.
fn check_id(id: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if (1..=64).contains(&id.len()) && id.bytes().all(is_plain) {
        return Ok(());
    }
    let message = format!("invalid transaction ID `{}`", id.escape_debug());
    let hint = "use 1 to 64 letters, digits, `_`, `.` and `-`";
    Err(Error::new(ErrorKind::Input, message).with_hint(hint))
}

pub(super) fn key(id: &str) -> String {
    format!("{KEY_PREFIX}{id}")
}

/// Returns the Unix time in seconds. Deadlines use the wall clock because machines share them.
pub(super) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator").field("althing", &self.0.althing).finish_non_exhaustive()
    }
}
