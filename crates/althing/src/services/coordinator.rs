use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tokio::sync::Notify;

use super::body;
use super::document::{Reservation, Saga, Transaction, Work};
use super::drive::{lead, reason};
use crate::{Althing, Error, ErrorKind, Write};

/// Takes transactions in, and tells how they are. Whoever also [`run`](Coordinator::run)s it calls
/// the services. Clones share everything.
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
pub struct Coordinator(Arc<Shared>);

/// A transaction and how it is.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    /// Its name.
    pub id: String,
    /// `open` while reservations can be made, `running`, `done` or `undone`.
    pub state: &'static str,
    /// What is kept of it.
    #[serde(flatten)]
    pub transaction: Transaction,
}

/// What the coordinator and its tasks have in common.
pub(super) struct Shared {
    pub(super) althing: Althing,
    pub(super) client: reqwest::Client,
    /// Somebody wants that calls are tried again now.
    pub(super) hurry: Notify,
}

/// What every key begins with, and the name of the election.
pub(super) const PREFIX: &str = "althing-transactions/";

impl Coordinator {
    /// So long a service may take for an answer.
    const PATIENCE: Duration = Duration::from_secs(10);

    /// A coordinator on this engine. On a system without CA certificates it can call only
    /// `http://` services.
    pub fn new(althing: &Althing) -> Self {
        if rustls::crypto::CryptoProvider::get_default().is_none() {
            // Another one may just have been installed, which is as good.
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        let builder = || {
            reqwest::Client::builder()
                .timeout(Self::PATIENCE)
                .redirect(reqwest::redirect::Policy::none())
        };
        let client = builder().build().unwrap_or_else(|error| {
            let cause = reason(error);
            tracing::warn!(cause, "calls to https:// services fail; install ca-certificates");
            builder().tls_certs_only([]).build().expect("this client reads no certificates")
        });
        Self(Arc::new(Shared { althing: althing.clone(), client, hurry: Notify::new() }))
    }

    /// Calls the services, for ever. Of all that run on one engine one does, and the others stand
    /// by.
    pub async fn run(self) {
        lead(self.0).await;
    }

    /// Takes a saga in. It is carried out whatever happens to whoever submitted it. The same one
    /// under the same name again is not another one.
    ///
    /// `timeout` is after how long it is undone if it has not ended.
    ///
    /// # Errors
    /// The name is taken by another transaction, the plan cannot be, or the engine does not answer.
    pub async fn submit(
        &self,
        id: &str,
        saga: Saga,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        let bodies = saga.steps.iter().map(|step| step.body.to_string()).collect();
        self.create(id, Work::saga(saga)?, bodies, timeout).await
    }

    /// Submits a [`Saga`] that is given as JSON. Numbers in its bodies reach the services as they
    /// are written, whereas a [`serde_json::Value`] rounds them to 64 bits.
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
            return Err(error.hint("add at least one step"));
        }
        let work = Work::saga(saga)?;
        let bodies = body::extract(json, work.field())
            .and_then(|bodies| bodies.iter().map(|it| body::canonical(it)).collect());
        self.create(id, work, bodies.map_err(invalid_json)?, timeout).await
    }

    /// Begins a transaction in which things are reserved. Its name must never come again: services
    /// remember what they have done under it, also when it is forgotten here.
    ///
    /// `timeout` is after how long it is cancelled if nobody has decided.
    ///
    /// # Errors
    /// The name is taken, or the engine does not answer.
    pub async fn begin(&self, id: &str, timeout: Duration) -> Result<(), Error> {
        self.create(id, Work::tcc(), Vec::new(), Some(timeout)).await
    }

    /// Announces a reservation; its number. Only then may the service be asked for it.
    ///
    /// # Errors
    /// The transaction is decided already ([`ErrorKind::Aborted`]), not there, or would take more
    /// than 512 KiB; or the engine does not answer, and then the reservation may have been
    /// announced.
    pub async fn reserve(&self, id: &str, reservation: Reservation) -> Result<usize, Error> {
        let body = reservation.body.to_string();
        self.announce(id, reservation, body).await
    }

    /// Announces a [`Reservation`] that is given as JSON. Numbers in its body reach the service as
    /// they are written.
    ///
    /// # Errors
    /// As [`Coordinator::reserve`], and [`ErrorKind::Input`] for invalid JSON.
    pub async fn reserve_json(&self, id: &str, json: &str) -> Result<usize, Error> {
        let reservation = serde_json::from_str(json).map_err(invalid_json)?;
        let body = body::of_branch(json).and_then(|body| body::canonical(&body));
        self.announce(id, reservation, body.map_err(invalid_json)?).await
    }

    /// Confirms all reservations.
    ///
    /// # Errors
    /// It was cancelled before ([`ErrorKind::Aborted`]), or is not there; or the engine does not
    /// answer.
    pub async fn confirm(&self, id: &str) -> Result<(), Error> {
        self.0.change(id, |it| it.work.decide(true)).await
    }

    /// Cancels all reservations, or undoes what a saga has done.
    ///
    /// # Errors
    /// It is carried through already ([`ErrorKind::Aborted`]), or is not there; or the engine does
    /// not answer.
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        self.0.change(id, |it| it.work.decide(false)).await
    }

    /// How a transaction is; `None` if there is none of this name.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn status(&self, id: &str) -> Result<Option<Status>, Error> {
        let found = self.0.read(id).await?;
        Ok(found.map(|(transaction, _)| Status::of(id, transaction)))
    }

    /// All that there are, in the order of their names.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn list(&self) -> Result<Vec<Status>, Error> {
        let entries = self.0.althing.kv().list(PREFIX).await?;
        let status = |entry: crate::Entry| {
            let id = entry.key.strip_prefix(PREFIX)?;
            Some(Status::of(id, Transaction::decode(&entry.value).ok()?))
        };
        Ok(entries.into_iter().filter_map(status).collect())
    }

    /// Forgets a transaction that has ended; whether there was one.
    ///
    /// # Errors
    /// It has not ended ([`ErrorKind::Busy`]), or the engine does not answer.
    pub async fn forget(&self, id: &str) -> Result<bool, Error> {
        let Some((transaction, revision)) = self.0.read(id).await? else { return Ok(false) };
        if transaction.work.ending().is_none() {
            return Err(Error::new(ErrorKind::Busy, format!("transaction {id} has not finished")));
        }
        let delete = Write::delete(key(id)).if_revision(revision);
        Ok(self.0.althing.kv().write(delete).await?.is_some())
    }

    /// Tries all calls again now that wait for their next turn. Only the coordinator that calls the
    /// services can do it.
    pub fn retry(&self) {
        self.0.hurry.notify_waiters();
    }

    async fn announce(
        &self,
        id: &str,
        reservation: Reservation,
        body: String,
    ) -> Result<usize, Error> {
        let reserve = |it: &mut Transaction| {
            let number = it.work.reserve(reservation.clone())?;
            it.bodies.push(body.clone());
            it.checked().map(|_| number)
        };
        self.0.change(id, reserve).await
    }

    async fn create(
        &self,
        id: &str,
        work: Work,
        bodies: Vec<String>,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        check_id(id)?;
        let began = now();
        let deadline = timeout.map(|timeout| began.saturating_add(timeout.as_secs().max(1)));
        let run = match work {
            Work::Saga { .. } => format!("{:08x}", rand::random::<u32>()),
            Work::Tcc { .. } => String::new(),
        };
        let transaction = Transaction { work, run, began, deadline, trouble: Vec::new(), bodies };
        let write = Write::put(key(id), transaction.checked()?).if_absent();
        if self.0.althing.kv().write(write).await?.is_some() {
            return Ok(());
        }
        // Whoever heard no answer asks again, and gets the one it missed.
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
        body::insert(self, work.field(), bodies).expect("bodies are JSON")
    }

    fn of(id: &str, transaction: Transaction) -> Self {
        let state = match (transaction.work.ending(), &transaction.work) {
            (Some(true), _) => "done",
            (Some(false), _) => "undone",
            (None, Work::Tcc { is_confirmed: None, .. }) => "open",
            (None, _) => "running",
        };
        Self { id: id.to_owned(), state, transaction }
    }
}

impl Shared {
    /// A transaction, and the revision of its entry.
    pub(super) async fn read(&self, id: &str) -> Result<Option<(Transaction, u64)>, Error> {
        let Some(entry) = self.althing.kv().get(&key(id)).await? else { return Ok(None) };
        let transaction = Transaction::decode(&entry.value).map_err(|error| {
            let message = format!("the stored state of transaction {id} is invalid");
            Error::new(ErrorKind::Server, message).caused_by(error)
        })?;
        Ok(Some((transaction, entry.revision)))
    }

    /// Changes a transaction, if nobody else does so at the same time; if somebody does, once more.
    pub(super) async fn change<T>(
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
            transaction.tidy();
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

/// Omits a string that the parser quotes, because it can be a URL with a password.
fn invalid_json(error: serde_json::Error) -> Error {
    let mut cause = error.to_string();
    if let (Some(first), Some(last)) = (cause.find(" \""), cause.rfind('"')) {
        cause.replace_range(first..=last, "");
    }
    Error::new(ErrorKind::Input, format!("invalid JSON: {cause}"))
}

/// A name goes into headers, and into rows of the services' databases.
fn check_id(id: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if (1..=64).contains(&id.len()) && id.bytes().all(is_plain) {
        return Ok(());
    }
    let message = format!("invalid transaction ID `{}`", id.escape_debug());
    let hint = "use 1 to 64 letters, digits, `_`, `.` and `-`";
    Err(Error::new(ErrorKind::Input, message).hint(hint))
}

pub(super) fn key(id: &str) -> String {
    format!("{PREFIX}{id}")
}

/// Seconds since 1970, as clocks of several machines agree on them.
pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator").field("althing", &self.0.althing).finish_non_exhaustive()
    }
}
