//! Tasks that are sent in a transaction of the application.
//!
//! They pass through the outbox even if the queue is in the same database. A direct send locks its
//! group, so an open transaction would hold up every sender and the renewals of all workers.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use althing_client::{AsClient, logging};
use althing_engine_api::backoff::Backoff;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_transaction::outbox::{self, Executor, Outbox, store_header};
use althing_work::queue::Message;

use super::flow::Parcel;
use super::tracking::{Handover, Tracker};
use super::{Flow, Sending, Submitted, Tasks, with_record};

/// The intervals at which a worker looks for an outbox that does not exist yet.
const OUTBOX_SEARCH_PAUSES: Backoff =
    Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

impl Tasks {
    /// Creates the tables of the [outbox] and the inbox in the engine's database, if they are
    /// missing. [`Sending::within`] needs them.
    ///
    /// # Errors
    /// The engine is no SQL database, or fails the request.
    #[compile_once]
    pub async fn create_outbox(&self) -> Result<(), Error> {
        let outbox = Outbox::of(&self.client).await?;
        // Replicas start together, and PostgreSQL fails one of two concurrent creations.
        let guard = self.client.lock("althing/outbox").acquire().await?;
        if !outbox.exists().await? {
            outbox.create_tables().await?;
        }
        guard.release().await
    }

    /// Moves this queue's tasks out of the outbox in the engine's database, until `work` ends.
    #[doc(hidden)]
    pub async fn relay_during<T>(self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = Box::pin(self.relay_from_outbox()) => match never {},
        }
    }

    pub(crate) async fn send_within<E: Executor>(
        &self,
        transaction: E,
        message: Message,
    ) -> Result<(), Error> {
        outbox::send(transaction, &self.name, self.marked_for_relays(message)).await
    }

    fn marked_for_relays(&self, mut message: Message) -> Message {
        let store = self.client.url().and_then(store_header);
        message.headers.extend(store.map(|name| (name, String::new())));
        message
    }

    #[compile_once]
    async fn relay_from_outbox(&self) -> Infallible {
        let Ok(outbox) = Outbox::of(&self.client).await else { pending().await };
        let mut backoff = OUTBOX_SEARCH_PAUSES;
        let mut has_warned = false;
        loop {
            match outbox.relay_of_queue(&self.client, &self.name).await {
                Ok(Some(relay)) => relay.run().await,
                Ok(None) => {}
                Err(error) if error.kind() == ErrorKind::Denied && !has_warned => {
                    logging::warn!(%error, "cannot relay the tasks that transactions send");
                    has_warned = true;
                }
                // The consumer reports an outage.
                Err(error) => logging::debug!(%error, "cannot open the outbox"),
            }
            backoff.pause().await;
        }
    }
}

impl Sending {
    /// Writes the task into the outbox, so that it is sent only if `transaction` commits.
    ///
    /// If the queue is in that database, its workers take the task from there. Otherwise run a
    /// [relay](althing_transaction::outbox::Relay).
    ///
    /// # Errors
    /// See [`outbox::send`].
    pub async fn within<E: Executor>(self, transaction: E) -> Result<(), Error> {
        self.tasks.send_within(transaction, self.message?).await
    }

    /// Like [`Self::within`]. It returns `false` if the outbox or the queue in the engine's
    /// database has the ID. The queue then drops the task, unless the ID is free at the commit.
    /// It returns `true` if the engine fails, or does not answer within a second.
    ///
    /// # Errors
    /// See [`outbox::send`].
    pub async fn is_new_within<E: Executor>(self, transaction: E) -> Result<bool, Error> {
        let Self { tasks, message, .. } = self;
        let message = message?;
        let (_, is_known) = Handover::check_transaction(&tasks.client, &tasks.name, &message).await;
        tasks.send_within(transaction, message).await.map(|()| !is_known)
    }

    /// Like [`Self::submit`], for a [transaction](Self::within).
    ///
    /// # Errors
    /// The time is zero. See also [`outbox::send`].
    pub async fn submit_within<E: Executor>(
        self,
        keep: Duration,
        transaction: E,
    ) -> Result<Submitted, Error> {
        let Self { tasks, message, .. } = self;
        let message = message?;
        let (handover, _) = Handover::check_transaction(&tasks.client, &tasks.name, &message).await;

        let message = with_record(message, keep)?;
        let tracker = Tracker::of_message(&tasks.name, &message, &handover)?;
        tasks.send_within(transaction, message).await?;
        Ok(Submitted::new(&tasks.client, tracker))
    }
}

impl Flow {
    /// Like [`Self::submit`], so that the flow starts only if `transaction` commits.
    ///
    /// # Errors
    /// See [`Self::submit`] and [`outbox::send`].
    pub async fn submit_within<E: Executor>(
        self,
        althing: &impl AsClient,
        mut transaction: E,
    ) -> Result<Submitted, Error> {
        let client = althing.as_client();
        let prepared = self.prepare(client, true).await?;
        for Parcel { queue, message } in prepared.parcels {
            let message = Tasks::new(client, &queue).marked_for_relays(message);
            outbox::send_borrowing(&mut transaction, &queue, message).await?;
        }
        Ok(Submitted::new(client, prepared.tracker))
    }
}
