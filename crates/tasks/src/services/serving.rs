//! Runs a coordinator: the worker on its queues, and the election for the sweep.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use althing_client::kv::Change;
use althing_client::{Client, logging};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_work::queue::{ConsumerBuilder, Queue};
use althing_work::work::{Attempt, Worker};
use futures_util::FutureExt as _;
use tokio::time::sleep;

use super::http::HttpCaller;
use super::post::BatchSender;
use super::record::Record;
use super::store::OPEN_PREFIX;
use super::sweep::{Sweep, log_if_new};
use super::{Coordinator, Repair, STARTS_QUEUE, keeper, metrics, turn};
use crate::tasks::step::TURNS_QUEUE;

/// How long the transactions of a crashed coordinator wait.
pub(super) const LEASE: Duration = Duration::from_secs(10);
/// Only crashes count as attempts at a message, and none may end a transaction.
const MESSAGE_ATTEMPTS: u32 = 1_000_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Coordinator {
    /// The default number of transactions on which one coordinator works at a time.
    pub const SLOTS: u32 = 768;
    /// The default time for which a finished transaction is kept: one week.
    pub const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

    /// Executes transactions by calling the services. Never returns. The coordinators of one engine
    /// share the work. Without CA certificates on the system, calls to `https://` fail.
    pub async fn run(self) {
        self.run_on(Worker::new(Self::SLOTS).unlisted(), Self::RETENTION).await;
    }

    /// Like [`Self::run`], until `worker` stops or is drained. One path of a service gets a quarter
    /// of its slots. A finished transaction is deleted after `retention`.
    #[compile_once]
    pub async fn run_on(&self, worker: Worker, retention: Duration) {
        metrics::record_sagas(None);
        let http = Arc::new(HttpCaller::new(worker.slots().total()));
        let serving = CoordinatorRunner { coordinator: self, worker, http, retention };

        let mut last_error = None;
        while !serving.worker.slots().is_draining() {
            let Err(error) = Box::pin(serving.run()).await else { return };
            log_if_new(&mut last_error, Err(error), "the coordinator is not calling services");
            sleep(RETRY_PAUSE).await;
        }
    }
}

struct CoordinatorRunner<'a> {
    coordinator: &'a Coordinator,
    worker: Worker,
    http: Arc<HttpCaller>,
    retention: Duration,
}

impl CoordinatorRunner<'_> {
    async fn run(&self) -> Result<(), Error> {
        let has_queues = tokio::select! {
            has_queues = self.try_create_turns_queue() => has_queues?,
            () = self.worker.slots().draining() => return Ok(()),
        };

        tokio::select! {
            result = self.run_with_queues(), if has_queues => result,
            result = self.run_without_queues(), if !has_queues => result,
            never = self.handle_retry_requests() => match never {},
        }
    }

    async fn try_create_turns_queue(&self) -> Result<bool, Error> {
        match Queue::new(self.client(), TURNS_QUEUE).create().await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
            // A login can have rights only for keys and elections.
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsafe) => {
                logging::warn!(%error, "without queues, only one coordinator calls the services");
                Ok(false)
            }
            created => created.map(|()| true),
        }
    }

    async fn run_with_queues(&self) -> Result<(), Error> {
        let keep_turns = keeper::run(&self.coordinator.0, &self.http, &self.worker).map(Ok);
        let work = async {
            tokio::try_join!(self.consume_turns(self.client()), self.consume_starts(), keep_turns)
        };
        tokio::select! {
            result = work => result.map(drop),
            never = self.sweep_while_leading() => match never {},
        }
    }

    /// The leader keeps the queue in its memory, and fills it from a watch.
    async fn run_without_queues(&self) -> Result<(), Error> {
        let election = self.client().election(OPEN_PREFIX);
        let leadership = tokio::select! {
            leadership = election.campaign(self.payload()) => leadership?,
            () = self.worker.slots().draining() => return Ok(()),
        };

        let post = BatchSender::new(&Client::with_engine(althing_engines_memory::private_memory()));
        let work = async {
            tokio::select! {
                result = self.consume_turns(&post.client) => result,
                result = self.send_turns_from_watch(&post) => result,
                never = self.sweep(&post) => match never {},
            }
        };
        leadership.run(work).await?
    }

    async fn send_turns_from_watch(&self, post: &BatchSender) -> Result<(), Error> {
        let mut watch = self.client().kv().watch(OPEN_PREFIX);
        loop {
            for change in watch.changed().await? {
                let Change::Set(entry) = change else { continue };
                let id = &entry.key[OPEN_PREFIX.len()..];
                let record = Record::decode(id, &entry.value).ok();
                post.try_send_turn(record.and_then(|record| record.turn_message(id))).await;
            }
        }
    }

    async fn consume_turns(&self, queues: &Client) -> Result<(), Error> {
        // Nobody sends a turn again once it is done.
        let consumer = consumer(queues, TURNS_QUEUE).retention(Duration::ZERO).start().await?;

        let context = (self.coordinator.0.clone(), self.http.clone());
        let take = move |attempt: Attempt| {
            let (shared, http) = context.clone();
            Box::pin(async move { turn::handle_turn(&shared, &http, attempt.message()).await })
        };
        self.worker.consume(consumer).run(take).await
    }

    async fn consume_starts(&self) -> Result<(), Error> {
        let consumer = consumer(self.client(), STARTS_QUEUE).start().await?;

        let coordinator = self.coordinator.clone();
        let start = move |attempt: Attempt| {
            let coordinator = coordinator.clone();
            async move { coordinator.start_from_message(attempt.message()).await }
        };

        let running = self.worker.consume(consumer).run(start);
        #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
        let running = crate::tasks::Tasks::new(self.client(), STARTS_QUEUE).relay_during(running);
        running.await
    }

    async fn sweep_while_leading(&self) -> Infallible {
        let mut last_error = None;
        loop {
            let leading = async {
                let leadership =
                    self.client().election(OPEN_PREFIX).campaign(self.payload()).await?;
                leadership.run(self.sweep(&self.coordinator.0.post)).await.map(drop)
            };
            log_if_new(&mut last_error, leading.await, "the coordinator has left the election");
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends the missing messages of open transactions, and deletes old finished ones.
    async fn sweep(&self, post: &BatchSender) -> Infallible {
        Sweep::new(&self.coordinator.0, post, self.retention).run().await
    }

    async fn handle_retry_requests(&self) -> Infallible {
        loop {
            self.coordinator.0.retry_now.notified().await;
            if let Err(error) = self.coordinator.repair_all(&Repair::retry()).await {
                logging::warn!(%error, "cannot retry the waiting calls now");
            }
        }
    }

    fn payload(&self) -> Vec<u8> {
        self.coordinator.0.payload.lock().encode()
    }

    fn client(&self) -> &Client {
        &self.coordinator.0.client
    }
}

fn consumer(client: &Client, queue: &str) -> ConsumerBuilder {
    Queue::new(client, queue)
        .consumer()
        .lease(LEASE)
        .attempts(MESSAGE_ATTEMPTS)
        .follow_policy(false)
}
