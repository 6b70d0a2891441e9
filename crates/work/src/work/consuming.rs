//! Queues as a source of the worker.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use althing_client::Client;
use althing_engine_api::Error;
use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, try_unfold};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::ending::{self, BATCHED_CONCLUSIONS_MAX, EndedAttempt};
use super::roster::Source;
use super::run::{AttemptLimits, SourceRunner, spawn_aborting_on_drop};
use super::{Attempt, Concluder, Failure, Interrupt, Worker};
use crate::queue::retry::RecentDenials;
use crate::queue::{Consumer, Delivery};

/// An attempt leaves a record once it has run this long.
const LONG_ATTEMPT_THRESHOLD: Duration = Duration::from_secs(5);
/// The least time between two counts of the messages that a rate holds back.
const BACKLOG_CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long an idle worker waits for a message before it looks at the outbox again.
const OUTBOX_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A worker and the consumer that feeds it. [`Worker::consume`] creates it.
#[derive(Debug)]
#[must_use = "call `run` to start it"]
pub struct Consuming {
    worker: Worker,
    pub(crate) consumer: Consumer,
    intake: IntakeRules,
    confirms: bool,
}

/// When a source stops taking messages, and whether it takes them only on demand.
#[derive(Clone, Debug, Default)]
struct IntakeRules {
    idle_max: Option<Duration>,
    demand: Option<Arc<Semaphore>>,
    /// Whether it is not idle while the outbox has a task for it.
    awaits_outbox: bool,
}

/// The value for a handler, and what learns of the end of its attempt.
type Admitted<T> = (T, Option<Concluder>);

/// A message with a slot, and with what its admission has found.
struct AdmittedMessage<T> {
    delivery: Delivery,
    slot: OwnedSemaphorePermit,
    admitted: T,
}

impl Consuming {
    pub(super) fn new(worker: Worker, consumer: Consumer) -> Self {
        Self { worker, consumer, intake: IntakeRules::default(), confirms: false }
    }

    /// Returns once no attempt runs, and no message has been ready for this time.
    pub const fn until_idle(mut self, time: Duration) -> Self {
        self.intake.idle_max = Some(time);
        self
    }

    /// Sets whether an attempt keeps its slot until the engine has its outcome. That is slower, but
    /// a crash then repeats at most one message for each slot.
    pub const fn confirm(mut self, confirms: bool) -> Self {
        self.confirms = confirms;
        self
    }

    /// Starts one attempt for each permit of `demand`. That suits a language in which a running
    /// task blocks the start of the next.
    #[doc(hidden)]
    pub fn on_demand(mut self, demand: Arc<Semaphore>) -> Self {
        self.intake.demand = Some(demand);
        self
    }

    /// Returns what [`Self::on_demand`] has set.
    #[doc(hidden)]
    pub fn demand(&self) -> Option<Arc<Semaphore>> {
        self.intake.demand.clone()
    }

    /// Makes [`Self::until_idle`] also wait for the tasks in the outbox, which the caller relays.
    #[doc(hidden)]
    pub const fn await_outbox(mut self) -> Self {
        self.intake.awaits_outbox = true;
        self
    }

    /// Runs `handler` as one Tokio task for each message, until the worker stops or is drained.
    /// Then it closes the consumer. `Ok` completes a message, and a panic fails its attempt.
    ///
    /// Cancelling this call gives the running messages back without counting an attempt.
    ///
    /// # Errors
    /// The engine keeps failing for another reason than being unreachable.
    pub async fn run<F>(
        self,
        handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        self.run_with_admission(|_| Ok(((), None)), move |(), attempt| handler(attempt)).await
    }

    /// Like [`Self::run`]. A message for which `admit` fails ends that way, without its handler.
    #[doc(hidden)]
    pub async fn run_with_admission<T: Send + 'static, F>(
        self,
        admit: impl Fn(&mut Delivery) -> Result<Admitted<T>, Failure> + Send + Sync + 'static,
        handler: impl Fn(T, Attempt) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let Self { worker, consumer, intake, confirms } = self;
        let run = SourceRunner::new(&worker, Source::new("queue", consumer.describe_groups()));
        run.activity.reporter.get_or_init(|| consumer.reporter());

        let handler = Arc::new((handler, Semaphore::new(BATCHED_CONCLUSIONS_MAX)));
        let start = |offer| {
            spawn_aborting_on_drop(run_attempt(run.clone(), offer, handler.clone(), confirms))
        };
        let offers = admitted_messages(&worker, &consumer, intake, admit);
        let result = run.serve(&consumer.client, pending(), offers, start).await;

        consumer.close().await;
        result
    }

    /// Returns the connection of its consumer.
    #[doc(hidden)]
    pub const fn client(&self) -> &Client {
        &self.consumer.client
    }
}

async fn run_attempt<T, F: Future<Output = Result<(), Failure>>>(
    run: Arc<SourceRunner>,
    offer: AdmittedMessage<Admitted<T>>,
    shared: Arc<(impl Fn(T, Attempt) -> F, Semaphore)>,
    confirms: bool,
) -> Result<(), Error> {
    let AdmittedMessage { mut delivery, slot, admitted: (admitted, concluder) } = offer;
    let (handler, room) = &*shared;
    let interrupt = Interrupt::default();
    let _closing = interrupt.close_on_drop();

    let span = delivery.span();
    let attempt = Attempt::new(&mut delivery, interrupt.clone());
    let work = async { handler(admitted, attempt).await };
    let finish = run.supervise(attempt_limits(&delivery), &interrupt, span, work).await;

    let concluder = concluder.map(|concluder| (concluder, room));
    EndedAttempt { run: &run, delivery, slot, confirms }.end(finish, concluder).await;
    Ok(())
}

fn attempt_limits(delivery: &Delivery) -> AttemptLimits<impl Future<Output = Duration>> {
    let lost = async {
        tokio::select! {
            rest = delivery.lease_lost() => return rest,
            () = sleep(LONG_ATTEMPT_THRESHOLD) => delivery.queue_attempt_record(None),
        }
        delivery.lease_lost().await
    };
    AttemptLimits { lost, deadline: delivery.deadline() }
}

fn admitted_messages<'a, T: Send + 'static>(
    worker: &'a Worker,
    consumer: &'a Consumer,
    intake: IntakeRules,
    admit: impl Fn(&mut Delivery) -> Result<T, Failure> + Send + Sync + 'static,
) -> BoxStream<'a, Result<AdmittedMessage<T>, Error>> {
    if worker.slots.count > 1 {
        consumer.enable_crash_isolation();
    }

    let receiver = MessageSource { worker, consumer, intake, admit };
    let next = |receiver: MessageSource<'a, _>| async move {
        Ok(receiver.next().await?.map(|offer| (offer, receiver)))
    };
    try_unfold(receiver, next).boxed()
}

/// Takes messages for free slots. Its end gives back those that are claimed ahead.
struct MessageSource<'a, A> {
    worker: &'a Worker,
    consumer: &'a Consumer,
    intake: IntakeRules,
    admit: A,
}

impl<A> MessageSource<'_, A> {
    async fn next<T>(&self) -> Result<Option<AdmittedMessage<T>>, Error>
    where
        A: Fn(&mut Delivery) -> Result<T, Failure>,
    {
        if let Some(demand) = &self.intake.demand {
            let Ok(permit) = demand.acquire().await else { return Ok(None) };
            permit.forget();
        }

        let mut denials = RecentDenials::default();
        loop {
            self.worker.slots.wait_for_free_slot().await;
            let Some(received) = denials.pause_if_refused(self.receive().await).await? else {
                continue;
            };
            let Some(mut delivery) = received else { return Ok(None) };

            delivery.release_on_drop();
            delivery.labels.machine = Some(self.worker.machine.clone());

            match (self.admit)(&mut delivery) {
                Ok(admitted) => {
                    let Some(slot) = self.worker.slots.acquire_or_time_out(1).await else {
                        continue;
                    };
                    // It can expire while it waits for the slot. The next claim deletes it.
                    if delivery.is_dropped_as_expired() {
                        continue;
                    }
                    delivery.allow_cleanup(self.worker.cleanup);
                    return Ok(Some(AdmittedMessage { delivery, slot, admitted }));
                }
                Err(failure) => ending::refuse(delivery, failure),
            }
        }
    }

    /// Returns `None` if the worker has been idle for long enough.
    async fn receive(&self) -> Result<Option<Delivery>, Error> {
        let Some(mut idle_max) = self.intake.idle_max else {
            return self.consumer.receive().await.map(Some);
        };
        loop {
            tokio::select! {
                biased;
                delivery = self.consumer.receive() => return delivery.map(Some),
                () = self.consumer.wait_until_nothing_held() => {}
            }

            let received = self.consumer.receive_within(idle_max).await?;
            if received.is_none() && self.is_fed_by_outbox().await? {
                idle_max = idle_max.max(OUTBOX_CHECK_INTERVAL);
                continue;
            }
            if received.is_some() || !self.consumer.is_rate_limited().await? {
                return Ok(received);
            }
            idle_max = idle_max.max(BACKLOG_CHECK_INTERVAL_MIN);
        }
    }

    async fn is_fed_by_outbox(&self) -> Result<bool, Error> {
        Ok(self.intake.awaits_outbox && self.consumer.has_unrelayed().await?)
    }
}

impl<A> Drop for MessageSource<'_, A> {
    fn drop(&mut self) {
        self.consumer.release_buffered();
    }
}
