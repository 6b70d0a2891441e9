//! The public API for submitting, deciding and inspecting sagas and TCC transactions.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_client::{AsClient, Client};
use althing_engine_api::engine::Kind;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use tokio::sync::Notify;

use super::branch::Branch;
use super::keeper::Keeper;
use super::machines::Call;
use super::peers::Payload;
use super::post::BatchSender;
use super::record::Record;
use super::store::{OPEN_PREFIX, Store, StoredRecord};
use super::waiting::Waiters;
use super::withdrawal::withdraw_tasks;
use super::{Plan, Saga, SentStarts, Status, check_id, id_in_use_error, unknown_transaction_error};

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
    pub(super) keeper: Keeper,
    pub(super) payload: Mutex<Payload>,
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
            keeper: Keeper::default(),
            payload: Mutex::default(),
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
        let record = plan.with_current_trace().into_record()?;
        let earlier = self.create(id, &record).await?;
        Ok(earlier.unwrap_or(record).run)
    }

    /// Returns the earlier record, if this request repeats another.
    pub(super) async fn create(&self, id: &str, record: &Record) -> Result<Option<Record>, Error> {
        check_id(id)?;
        self.check_support(&record.steps).await?;

        loop {
            let place = self.0.find_place();
            let message = record.turn_message(id).filter(|_| place.is_none());
            let wake = self.0.post.try_send_turn(message);
            if let Some(stored) = self.0.store.create(id, record, wake).await? {
                if let Some(place) = place {
                    place.take_turn(id, stored);
                }
                return Ok(None);
            }

            let Some(found) = self.0.store.load(id).await? else { continue };
            // A client that missed the response retries, so an identical request succeeds.
            if found.record.fingerprint() == record.fingerprint() {
                return Ok(Some(found.record));
            }
            return Err(id_in_use_error(id));
        }
    }

    /// Changes a record by compare-and-swap, and [follows that up](Self::follow_up). Returns `None`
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

            if self.save_change(id, &before, &mut stored).await? {
                self.follow_up(id, &before, stored).await;
                return Ok(Some(output));
            }
        }
        Ok(None)
    }

    /// Stores what a client has changed. Returns `false` after another's change.
    pub(super) async fn save_change(
        &self,
        id: &str,
        before: &Record,
        stored: &mut StoredRecord,
    ) -> Result<bool, Error> {
        if stored.record.certain_outcome() != before.certain_outcome() {
            stored.record.renew_turn();
        }
        stored.record.abandon_tasks(&before.due_calls());

        let revision = self.0.store.save(id, stored).await?;
        if let Some(revision) = revision {
            stored.set_revision(revision);
        }
        Ok(revision.is_some())
    }

    /// Withdraws the tasks that a stored change has abandoned, and starts its new turn if it has
    /// one. Returns the calls whose tasks can still wait.
    pub(super) async fn follow_up(
        &self,
        id: &str,
        before: &Record,
        stored: StoredRecord,
    ) -> Vec<Call> {
        let remaining = withdraw_tasks(&self.0.client, id, &mut stored.record.clone()).await;
        if stored.record.turn != before.turn {
            self.0.start_turn(id, stored).await;
        }
        remaining
    }

    pub(super) async fn check_support(&self, branches: &[Branch]) -> Result<(), Error> {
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
