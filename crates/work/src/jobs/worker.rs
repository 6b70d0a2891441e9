//! Jobs as a source of the [worker](crate::work).
//!
//! It waits until the job exists, and the one before it has succeeded. It offers no task while the
//! job drains after a halt, and ends once a task is handed back. It interrupts the running tasks if
//! the job has stopped, is halted or is replaced.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing_client::Guard;
use althing_client::kv::KvWatch;
use althing_engine_api::backoff::Backoff;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_ring::Ring;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{BoxStream, try_unfold};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{sleep, timeout};

use super::record::{JobStore, RunState};
use super::running::{CRASHES_PER_TASK_MAX, ClaimedTask, RunningJob};
use super::{Crashes, Failed, Slots, Task};
use crate::queue::retry::{RecentDenials, retry_transient};
use crate::queue::{Consumer, Delivery};
use crate::work::roster::{Membership, Source};
use crate::work::{self, SourceRunner, spawn_aborting_on_drop};

/// The limit in the engine for a worker that counts its [`Crashes`] itself. No task reaches it.
const UNLIMITED_ATTEMPTS: u32 = 1_000_000;
/// The first and the longest interval at which a worker reads the state of its job.
const STATE_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_millis(500));
/// The longest such interval for a job that can halt.
const HALT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A worker without a task waits this long for each task that runs elsewhere, up to the limit.
const PAUSE_PER_RUNNING_TASK: Duration = Duration::from_millis(5);
const CROWDED_PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a worker waits for a task of one partition before it tries the next.
const PARTITION_WAIT: Duration = Duration::from_millis(30);
/// How long a worker keeps all slots for a task that must run alone, which another may have taken.
const SLOT_RESERVATION_TIME: Duration = Duration::from_secs(2);
/// How many earlier jobs a waiting worker checks for a failure.
const CHECKED_PREDECESSORS_MAX: usize = 16;
/// How long the results of short tasks gather, so that they share one sync of the engine.
const RESULT_BATCH_WINDOW: Duration = Duration::from_millis(20);

/// The settings of a worker. [`Job::worker`](super::Job::worker) creates it.
#[derive(Debug)]
#[must_use = "call `run` to start it"]
pub struct Worker<I, O> {
    store: JobStore,
    worker: work::Worker,
    id: Option<u32>,
    gate: Option<Arc<dyn Gate>>,
    crashes: Option<Arc<Crashes>>,
    types: PhantomData<fn(I) -> O>,
}

/// Holds a worker back although it has a free slot.
#[doc(hidden)]
pub trait Gate: std::fmt::Debug + Send + Sync {
    /// Resolves when the worker may claim one task, which holds the permit while it runs.
    fn pass(&self) -> BoxFuture<'_, OwnedSemaphorePermit>;
}

impl<I: DeserializeOwned + Send + 'static, O: Serialize + Send + 'static> Worker<I, O> {
    pub(super) fn new(store: JobStore) -> Self {
        let worker = work::Worker::new(1).grace(Duration::ZERO);
        Self { store, worker, id: None, gate: None, crashes: None, types: PhantomData }
    }

    /// Takes the slots, the name, the stop and its times from `worker`, which others can share.
    pub fn on(self, worker: work::Worker) -> Self {
        Self { worker, ..self }
    }

    /// Sets how many tasks run at the same time: a number, or shared [`Slots`].
    pub fn slots(mut self, slots: impl Into<Slots>) -> Self {
        self.worker.slots = slots.into();
        self
    }

    /// Sets the name by which sticky keys choose a machine. The default is the host name.
    pub fn machine(self, name: impl Into<String>) -> Self {
        Self { worker: self.worker.machine(&name.into()), ..self }
    }

    /// Works only for the job with this [`Status::id`](super::Status::id), not for its successor.
    pub fn only(self, id: u32) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Claims a task only after `gate` has let it pass.
    #[doc(hidden)]
    pub fn gate(self, gate: Arc<dyn Gate>) -> Self {
        Self { gate: Some(gate), ..self }
    }

    /// Fails a task only for the `crashes` that it reports, and never for lost leases.
    #[doc(hidden)]
    pub fn with_crash_counter(self, crashes: Option<Arc<Crashes>>) -> Self {
        Self { crashes, ..self }
    }

    /// Sets how long tasks may clean up after [`Task::stopping`] before they are cancelled. The
    /// default is zero. The time never lasts beyond the lease.
    pub fn grace(self, grace: Duration) -> Self {
        Self { worker: self.worker.cleanup(grace), ..self }
    }

    /// Waits until the job exists, and runs its tasks until it has stopped.
    ///
    /// Each task is a tokio task, which is cancelled if its lease is lost. It must not block the
    /// runtime, which renews the leases: use `spawn_blocking`. A panic fails the task.
    ///
    /// # Errors
    /// The job that must come first has failed, or a task was [handed back](Failed::hand_back). See
    /// also [`Job`](super::Job).
    pub async fn run<F>(
        self,
        handler: impl Fn(Task<I>) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<O, Failed<O>>> + Send + 'static,
    {
        self.run_until(std::future::pending(), handler).await
    }

    /// Like [`Worker::run`]. When `stop` resolves, it cancels the running tasks and hands them
    /// back, so that other workers start them immediately.
    ///
    /// # Errors
    /// See [`Worker::run`].
    pub async fn run_until<F>(
        self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(Task<I>) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<O, Failed<O>>> + Send + 'static,
    {
        self.listed_during(pin!(self.work(stop, handler))).await
    }

    /// Keeps this worker in the roster until `work` ends.
    #[doc(hidden)]
    pub async fn listed_during<T>(&self, work: impl Future<Output = T>) -> T {
        Membership::for_jobs(&self.worker, &self.store.client, None).stay_listed_during(work).await
    }

    async fn work<F>(
        &self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(Task<I>) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<O, Failed<O>>> + Send + 'static,
    {
        let mut stop = pin!(stop);
        let source = tokio::select! {
            source = self.wait_and_open_source() => source?,
            () = &mut stop => None,
            () = self.worker.slots.draining() => None,
        };
        let Some(source) = source else { return Ok(()) };

        let RunningJob { run, store, .. } = &*source.job;
        let handler = Arc::new(handler);
        let start =
            |offer| spawn_aborting_on_drop(source.job.clone().run_task(offer, handler.clone()));

        let mut is_stopping = false;
        let stop = async {
            tokio::select! {
                () = stop => {}
                () = self.worker.stopping() => {}
                () = run.interrupted() => {}
            }
            is_stopping = true;
        };

        let result = {
            let mut serving = pin!(run.serve(&store.client, stop, source.claimed_tasks(), start));
            tokio::select! {
                result = &mut serving => result,
                result = source.follow_job_state() => {
                    run.interrupt();
                    result.and(serving.await)
                }
            }
        };

        let refusal = source.job.refusal.borrow().clone().filter(|_| !is_stopping);
        futures_util::future::join_all(source.consumers.into_iter().map(Consumer::close)).await;
        result?;
        refusal.map_or(Ok(()), |reason| Err(Error::new(ErrorKind::Unsupported, reason)))
    }

    /// Waits for the job and for the one before it. Returns `None` if there is nothing to do.
    async fn wait_and_open_source(&self) -> Result<Option<JobSource>, Error> {
        let mut backoff = Backoff::new(STATE_POLL_INTERVALS.0 / 4, STATE_POLL_INTERVALS.1);
        let record = loop {
            match self.store.read().await? {
                found if self.id.is_some() && self.id != found.as_ref().map(|record| record.id) => {
                    return Ok(None);
                }
                Some(found) => match self.store.halt_if_due(found.id).await? {
                    Some((_, status)) if status.phase.has_stopped() => return Ok(None),
                    Some((record, _))
                        if may_start(&self.store, record.settings.after.clone()).await? =>
                    {
                        break record;
                    }
                    _ => {}
                },
                None => {}
            }
            backoff.pause().await;
        };

        let crashes = self.crashes.clone();
        let attempts = if crashes.is_some() { UNLIMITED_ATTEMPTS } else { CRASHES_PER_TASK_MAX };
        let mut consumers = Vec::new();
        for queue in self.store.queues(&record) {
            let builder = queue.consumer().lease(record.settings.lease).attempts(attempts);
            let builder = builder.retention(record.settings.retention).for_job(RESULT_BATCH_WINDOW);
            consumers.push(retry_transient(|| builder.clone().start()).await?);
        }

        let owned = watch::Sender::new(if consumers.len() == 1 { vec![0] } else { Vec::new() });
        let control = watch::Sender::new((record.revision, record.control));
        let store = self.store.clone();
        let listed = Source { id: Some(record.id), ..Source::new("job", store.name().to_owned()) };
        let run = SourceRunner::new(&self.worker, listed);
        let refusal = watch::Sender::new(None);

        let job = Arc::new(RunningJob { store, record, control, refusal, run, crashes });
        Ok(Some(JobSource { job, consumers, owned, gate: self.gate.clone() }))
    }
}

/// Returns whether the job that must come first has succeeded. Fails if it no longer can.
#[compile_once]
pub(super) async fn may_start(
    store: &JobStore,
    mut earlier: Option<String>,
) -> Result<bool, Error> {
    for depth in 0..CHECKED_PREDECESSORS_MAX {
        let Some(name) = earlier else { return Ok(depth == 0) };
        earlier = match store.for_other_job(&name).status().await? {
            Some(status) if status.has_succeeded() => return Ok(depth == 0),
            // A job that has not started may itself wait for one that has failed.
            Some(status) if !status.phase.has_stopped() => {
                status.after.filter(|_| status.done + status.failed + status.running == 0)
            }
            None if depth > 0 => None,
            _ => {
                let waiting = store.name();
                let message =
                    format!("`{waiting}` waits for the job `{name}`, which has not succeeded");
                return Err(Error::new(ErrorKind::Aborted, message)
                    .with_hint("retry or submit that job first"));
            }
        };
    }
    Ok(false)
}

/// A worker's work on one job.
struct JobSource {
    job: Arc<RunningJob>,
    /// One for each partition.
    consumers: Vec<Consumer>,
    /// The partitions that belong to this machine.
    owned: watch::Sender<Vec<usize>>,
    gate: Option<Arc<dyn Gate>>,
}

impl JobSource {
    /// Follows the state of the job and its machines. Returns when the work is over.
    #[compile_once]
    async fn follow_job_state(&self) -> Result<(), Error> {
        let mut denials = RecentDenials::default();
        while denials
            .pause_if_refused(self.poll_job_state(&self.job.run.worker.machine).await)
            .await?
            .is_none()
        {}
        Ok(())
    }

    async fn poll_job_state(&self, machine: &str) -> Result<(), Error> {
        let RunningJob { store, record: first, control, .. } = &*self.job;
        let mut backoff = Backoff::new(STATE_POLL_INTERVALS.0, STATE_POLL_INTERVALS.1);
        let mut membership = None;
        let mut previous = None;
        let mut watch = store.watch();

        loop {
            // This also sees the failures that no worker stores, and those before the last input.
            let Some((record, status)) = store.halt_if_due(first.id).await? else {
                return Ok(());
            };
            self.job.publish_run_state(&record);
            let mut changes = control.subscribe();
            if status.phase.has_stopped() || record.control == RunState::Halted {
                return Ok(());
            }

            if record.partitions > 1 {
                self.rebalance_partitions(machine, &mut membership).await?;
            }

            // The end is near if nothing is open and tasks still finish.
            if status.open == 0 && previous.as_ref() != Some(&status) {
                backoff.reset();
            }

            // The more tasks run, the more workers ask, and the less near is the end.
            let running = u32::try_from(status.running).unwrap_or(u32::MAX);
            let shortest = PAUSE_PER_RUNNING_TASK.saturating_mul(running).min(CROWDED_PAUSE_MAX);
            previous = Some(status);

            let pause = async {
                match record.settings.halt {
                    Some(_) => sleep(backoff.next_pause().min(HALT_CHECK_INTERVAL)).await,
                    None if record.partitions > 1 => backoff.pause().await,
                    None => {
                        self.wait_for_news(&mut watch, backoff.next_pause().max(shortest)).await
                    }
                }
            };
            tokio::select! {
                () = pause => {}
                _ = changes.changed() => {}
            }
        }
    }

    /// Waits until the record changes, or `pause` has passed and no task runs here. While one does,
    /// the job cannot finish.
    async fn wait_for_news(&self, watch: &mut KvWatch, pause: Duration) {
        let is_idle = async {
            sleep(pause).await;
            while self.job.run.has_running_attempt() {
                sleep(HALT_CHECK_INTERVAL).await;
            }
        };
        let has_changed = async {
            while !self.job.run.has_running_attempt() {
                sleep(HALT_CHECK_INTERVAL).await;
            }
            watch.changed_at_most_every(STATE_POLL_INTERVALS.1).await;
        };
        tokio::select! {
            () = is_idle => {}
            () = has_changed => {}
        }
    }

    /// Assigns the partitions to the live machines by consistent hashing.
    async fn rebalance_partitions(
        &self,
        machine: &str,
        membership: &mut Option<Guard>,
    ) -> Result<(), Error> {
        let workers = self.job.store.worker_group();
        let lease = self.job.record.settings.lease;
        let mut members = retry_transient(|| workers.members()).await?;

        if membership
            .as_ref()
            .is_none_or(|own| members.iter().all(|member| member.token != own.token()))
        {
            *membership =
                Some(retry_transient(|| workers.join(machine).lease(lease).into_future()).await?);
            members = retry_transient(|| workers.members()).await?;
        }

        let names =
            members.iter().map(|member| String::from_utf8_lossy(&member.payload).into_owned());
        let names: BTreeSet<String> = names.chain([machine.to_owned()]).collect();
        let invalid =
            |error| Error::new(ErrorKind::Input, format!("invalid machine names: {error}"));
        let ring = Ring::new(names).map_err(invalid)?;

        let is_ours = |partition: &usize| {
            ring.owner(partition.to_string()).is_some_and(|owner| owner == machine)
        };
        self.owned.send_replace((0..self.consumers.len()).filter(is_ours).collect());
        Ok(())
    }

    /// Offers tasks until one is handed back.
    fn claimed_tasks(&self) -> BoxStream<'_, Result<ClaimedTask, Error>> {
        let next = move |mut partition| async move {
            self.claim_next_task(&mut partition).await.map(|offer| Some((offer, partition)))
        };
        let mut refusal = self.job.refusal.subscribe();
        let refused = async move { drop(refusal.wait_for(Option::is_some).await) };
        try_unfold(0, next).take_until(refused).boxed()
    }

    /// Waits for a task and its slots.
    ///
    /// A crash costs every running task an attempt. A task on its last attempt therefore runs
    /// alone, so that only an input that kills workers fails for it.
    async fn claim_next_task(&self, partition: &mut usize) -> Result<ClaimedTask, Error> {
        let slots = &self.job.run.worker.slots;
        let mut control = self.job.control.subscribe();
        let mut denials = RecentDenials::default();
        let mut wanted = 1;

        // The gate is asked only once a slot is free, so it knows how the slot's last task has
        // ended.
        slots.wait_for_free_slot().await;
        let passed = OptionFuture::from(self.gate.as_ref().map(|gate| gate.pass())).await;

        loop {
            // The sender outlives this call.
            let _ = control.wait_for(|(_, control)| *control == RunState::Open).await;

            // Waiting for a task without a slot lets other jobs use it. All slots stay reserved for
            // a while, or another job would take them before the task that needs them returns.
            let free = slots.acquire(wanted).await;
            let reserved = (wanted > 1).then_some(free);
            let limit = if reserved.is_some() { SLOT_RESERVATION_TIME } else { Duration::MAX };
            let Ok(delivery) = timeout(limit, self.receive(partition)).await else {
                wanted = 1;
                continue;
            };

            let Some(mut delivery) = denials.pause_if_refused(delivery).await? else { continue };
            delivery.release_on_drop();

            wanted = if self.job.is_last_attempt(&delivery) { slots.count } else { 1 };
            let permit = match reserved {
                Some(mut all) => all.split(wanted as usize),
                None => slots.acquire_or_time_out(wanted).await,
            };

            match permit.filter(|_| control.borrow().1 == RunState::Open) {
                Some(permit) => return Ok((delivery, permit, passed)),
                // After an error the task returns with its lease.
                None => drop(delivery.release().await),
            }
        }
    }

    /// Waits for a task of an owned partition. `turn` is the position of the partition to ask, and
    /// moves on only when that has no task.
    async fn receive(&self, turn: &mut usize) -> Result<Delivery, Error> {
        if let [only] = &self.consumers[..] {
            return only.receive().await;
        }
        let mut wait = PARTITION_WAIT;
        loop {
            let owned = self.owned.borrow().clone();

            // A claim can return after its partition's turn has ended.
            let buffered =
                owned.iter().position(|partition| self.consumers[*partition].has_buffered());
            *turn = buffered.unwrap_or(*turn);

            let partition = owned.get(*turn % owned.len().max(1)).copied();
            let Some(partition) = partition else {
                sleep(PARTITION_WAIT).await;
                continue;
            };

            if let Ok(delivery) = timeout(wait, self.consumers[partition].receive()).await {
                return delivery;
            }

            *turn += 1;
            // The claims of a distant engine can take longer than the first wait.
            if turn.is_multiple_of(owned.len()) {
                wait = (wait * 2).min(STATE_POLL_INTERVALS.1);
            }
        }
    }
}
