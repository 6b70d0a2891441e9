//! The public API for submitting, deciding and inspecting sagas and TCC transactions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use althing_client::{AsClient, Client};
use althing_engine_api::engine::Kind;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use tokio::sync::Notify;

use super::body::invalid_json_error;
use super::branch::Branch;
use super::post::BatchSender;
use super::record::{self, Record};
use super::store::{OPEN_PREFIX, Store};
use super::waiting::Waiters;
use super::{
    Operation, Plan, Reservation, Saga, SentStarts, Status, check_id, id_in_use_error,
    unknown_transaction_error,
};
use crate::tasks::step::new_turn_id;

/// How long cancelling waits for a saga that this client has sent through an outbox.
const CANCEL_WAIT_FOR_RELAY: Duration = Duration::from_secs(10);
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Accepts sagas and TCC transactions and reports their status. Services are called only while some
/// process executes [`run`](Coordinator::run). Clones share their state.
///
/// ```no_run
/// use std::time::Duration;
///
/// use althing::services::{Action, Coordinator, Plan};
///
/// # async fn order() -> Result<(), althing::Error> {
/// let althing = althing::Althing::connect("sqlite:orders.db").await?;
/// let coordinator = Coordinator::new(&althing);
/// tokio::spawn(coordinator.clone().run());
/// let plan = Plan::new()
///     .step(Action::new("http://stock/take").undo("http://stock/put-back").body(&7))
///     .step(Action::new("http://bank/charge").undo("http://bank/refund").body(&30));
/// let status = coordinator.start_and_wait("order-17", plan, Duration::from_secs(5)).await?;
/// println!("{} {:?}", status.state, status.transaction.reason);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Coordinator(pub(super) Arc<CoordinatorState>);

pub(super) struct CoordinatorState {
    pub(super) client: Client,
    pub(super) store: Store,
    pub(super) post: BatchSender,
    pub(super) waiters: Waiters,
    pub(super) sent: SentStarts,
    pub(super) retry_now: Notify,
    /// Whether a coordinator of a version without the archive runs. It would run an archived saga
    /// again if its client repeats the submission.
    pub(super) has_older_peer: AtomicBool,
}

impl Coordinator {
    /// Creates a coordinator that stores its state in this engine.
    pub fn new(althing: &impl AsClient) -> Self {
        Self::with_sent(althing, SentStarts::default())
    }

    /// For a client that sends starts before it connects.
    #[doc(hidden)]
    pub fn with_sent(althing: &impl AsClient, sent: SentStarts) -> Self {
        let client = althing.as_client();
        Self(Arc::new(CoordinatorState {
            sent,
            client: client.clone(),
            store: Store::new(client),
            post: BatchSender::new(client),
            waiters: Waiters::default(),
            retry_now: Notify::new(),
            has_older_peer: AtomicBool::new(false),
        }))
    }

    /// Starts a saga. It runs to its end even if the caller crashes. Starting the same steps under
    /// the same ID again has no effect.
    ///
    /// # Errors
    /// A different transaction has this ID ([`ErrorKind::Busy`]), the ID or the plan is invalid, or
    /// the engine is unreachable.
    #[compile_once]
    pub async fn start(&self, id: &str, plan: Plan) -> Result<(), Error> {
        self.start_saga_run(id, plan).await.map(drop)
    }

    /// Writes a saga into the [outbox](althing_transaction::outbox), so that it starts only if
    /// `transaction` commits. If the engine is another database, run a
    /// [relay](althing_transaction::outbox::Relay).
    ///
    /// # Errors
    /// The ID or the plan is invalid, or the statement fails.
    #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
    pub async fn start_within<E: althing_transaction::outbox::Executor>(
        &self,
        transaction: E,
        id: &str,
        plan: Plan,
    ) -> Result<(), Error> {
        let starts = crate::tasks::Tasks::new(&self.0.client, super::STARTS_QUEUE);
        starts.send_within(transaction, self.0.sent.add(id, plan)?).await
    }

    /// [Starts](Self::start) a saga whose steps have the default settings.
    ///
    /// The saga is undone if it has not completed within `timeout`.
    ///
    /// # Errors
    /// A different transaction has this ID, the ID or saga is invalid, or the engine is
    /// unreachable.
    #[compile_once]
    pub async fn submit(
        &self,
        id: &str,
        saga: Saga,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        self.start(id, timeout.into_iter().fold(saga.into(), Plan::undo_after)).await
    }

    /// Submits a [`Plan`] given as JSON. Numbers in its bodies reach the services unchanged,
    /// whereas a [`serde_json::Value`] rounds them to 64 bits.
    ///
    /// # Errors
    /// As [`Coordinator::submit`], and [`ErrorKind::Input`] for invalid JSON or no steps.
    #[compile_once]
    pub async fn submit_json(
        &self,
        id: &str,
        json: &str,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        self.start(id, timeout.into_iter().fold(Plan::from_json(json)?, Plan::undo_after)).await
    }

    /// Begins a TCC (try-confirm-cancel) transaction. Never reuse its ID: services remember the
    /// calls made under it, even after the coordinator has deleted the transaction.
    ///
    /// The transaction is cancelled if it is not confirmed within `timeout`.
    ///
    /// # Errors
    /// The ID is invalid or belongs to a saga, or the engine is unreachable.
    #[compile_once]
    pub async fn begin(&self, id: &str, timeout: Duration) -> Result<(), Error> {
        self.create(id, Record::new(record::Kind::Tcc, Some(timeout.as_secs()))).await.map(drop)
    }

    /// Registers a reservation and returns its branch number. Send the `try` request to the service
    /// only after this succeeds.
    ///
    /// # Errors
    /// The transaction is already decided ([`ErrorKind::Aborted`]), does not exist, or would exceed
    /// 512 KiB. If the engine does not respond, the reservation may have been registered.
    pub async fn reserve(&self, id: &str, reservation: Reservation) -> Result<usize, Error> {
        self.reserve_json(id, &serde_json::to_string(&reservation).map_err(invalid_json_error)?)
            .await
    }

    /// Registers a [`Reservation`] given as JSON. Numbers in its body reach the service unchanged.
    /// It can also have `headers`, `timeout_seconds` and `backoff_seconds`.
    ///
    /// # Errors
    /// As [`Coordinator::reserve`], and [`ErrorKind::Input`] for invalid JSON.
    #[compile_once]
    pub async fn reserve_json(&self, id: &str, json: &str) -> Result<usize, Error> {
        let mut branch: Branch = serde_json::from_str(json).map_err(invalid_json_error)?;
        let is_step = branch.pivot
            || branch.after.is_some()
            || branch.attempts.is_some()
            || !branch.inputs.is_empty();
        let operations = branch.addresses().map(|(operation, _)| operation);
        if is_step || operations.ne([Operation::Confirm, Operation::Cancel]) {
            return Err(Error::new(ErrorKind::Input, "a reservation needs `confirm` and `cancel`")
                .with_hint(
                    "only a step has `do`, `undo`, `after`, `inputs`, `attempts` or `pivot`",
                ));
        }

        branch.normalize("the reservation")?;
        self.require_queues_for_tasks(std::slice::from_ref(&branch)).await?;
        self.update(id, |record| record.reserve(branch.clone()))
            .await?
            .ok_or_else(|| unknown_transaction_error(id))
    }

    /// Confirms all reservations.
    ///
    /// # Errors
    /// The transaction is already cancelled ([`ErrorKind::Aborted`]) or does not exist, or the
    /// engine is unreachable.
    #[compile_once]
    pub async fn confirm(&self, id: &str) -> Result<(), Error> {
        self.update(id, Record::confirm).await?.ok_or_else(|| unknown_transaction_error(id))
    }

    /// Cancels all reservations, or undoes the steps of a saga.
    ///
    /// # Errors
    /// The transaction is already confirmed, completed or at its pivot ([`ErrorKind::Aborted`]) or
    /// does not exist, or the engine is unreachable.
    #[compile_once]
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        let cancel = |record: &mut Record| {
            self.0.sent.check_same_plan(id, record).and_then(|()| record.cancel())
        };

        let start = clock::now();
        while self.update(id, cancel).await?.is_none() {
            self.0.sent.fingerprint_of(id).ok_or_else(|| unknown_transaction_error(id))?;
            if clock::since(start) > CANCEL_WAIT_FOR_RELAY {
                return Err(
                    unknown_transaction_error(id).with_hint("its start can still be in the outbox")
                );
            }
            tokio::time::sleep(CANCEL_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the status of a transaction, or `None` if it does not exist.
    ///
    /// # Errors
    /// The engine is unreachable.
    #[compile_once]
    pub async fn status(&self, id: &str) -> Result<Option<Status>, Error> {
        Ok(self.0.store.load(id).await?.map(|stored| Status::new(id, &stored.record)))
    }

    /// Returns whether any process [runs](Self::run) a coordinator on this engine.
    ///
    /// # Errors
    /// The engine is unreachable.
    #[compile_once]
    pub async fn is_running(&self) -> Result<bool, Error> {
        Ok(!self.0.client.list_members(Kind::Election, OPEN_PREFIX).await?.is_empty())
    }

    /// Deletes a finished transaction. Returns whether it existed.
    ///
    /// # Errors
    /// The transaction has not finished ([`ErrorKind::Busy`]), or the engine is unreachable.
    #[compile_once]
    pub async fn forget(&self, id: &str) -> Result<bool, Error> {
        while let Some(stored) = self.0.store.load(id).await? {
            if !stored.record.is_finished() {
                let message = format!("transaction {id} has not finished");
                return Err(Error::new(ErrorKind::Busy, message));
            }
            if self.0.store.forget(id, &stored).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes this coordinator, if it [runs](Self::run), retry all calls that are in backoff.
    pub fn retry(&self) {
        self.0.retry_now.notify_one();
    }

    pub(super) async fn start_saga_run(&self, id: &str, plan: Plan) -> Result<String, Error> {
        self.0.sent.remove(id);
        self.create(id, plan.with_current_trace().into_record()?).await
    }

    /// Returns the [`Record::run`] of the transaction that has the ID now.
    pub(super) async fn create(&self, id: &str, record: Record) -> Result<String, Error> {
        check_id(id)?;
        self.require_queues_for_tasks(&record.steps).await?;

        let wake = || self.0.post.try_send_turn(id, record.turn.as_deref());
        while !self.0.store.create(id, &record, wake()).await? {
            let Some(found) = self.0.store.load(id).await? else { continue };
            // A client that missed the response retries, so an identical request succeeds.
            if found.record.fingerprint() == record.fingerprint() {
                return Ok(found.record.run);
            }
            return Err(id_in_use_error(id));
        }

        Ok(record.run)
    }

    /// Changes a record by compare-and-swap, and sends its new turn if it has one. Returns `None`
    /// if it does not exist.
    pub(super) async fn update<T>(
        &self,
        id: &str,
        change: impl Fn(&mut Record) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        while let Some(mut stored) = self.0.store.load(id).await? {
            let before = stored.record.clone();
            let output = change(&mut stored.record)?;

            if stored.record.encode() == before.encode() {
                return Ok(Some(output));
            }

            if stored.record.certain_outcome() != before.certain_outcome() {
                stored.record.turn = Some(new_turn_id());
            }

            if self.0.store.save(id, &stored).await?.is_some() {
                let turn = stored.record.turn.filter(|turn| Some(turn) != before.turn.as_ref());
                self.0.post.try_send_turn(id, turn.as_deref()).await;
                return Ok(Some(output));
            }
        }
        Ok(None)
    }

    async fn require_queues_for_tasks(&self, branches: &[Branch]) -> Result<(), Error> {
        if branches.iter().any(Branch::has_task) {
            self.0.client.queues().await?;
        }
        Ok(())
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator").field("althing", &self.0.client).finish_non_exhaustive()
    }
}
