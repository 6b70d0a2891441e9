//! Schedules as a source of the worker.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing_client::{Guard, Loss, logging};
use althing_engine_api::support::planted::{Bug, planted};
use althing_engine_api::{Error, clock};
use althing_macros::compile_once;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, try_unfold};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::peers::Peers;
use super::record::{Record, Sent, from_unix_seconds, to_unix_seconds};
use super::turns::{DueTick, wait_until};
use super::{FINISH_TIMEOUT, Missed, Schedule};
use crate::queue::retry::{RecentDenials, retry_transient_or_full};
use crate::queue::rules::{overdue_reason, storable_reason};
use crate::queue::{Message, Queue, check_message};
use crate::work::roster::Source;
use crate::work::{AttemptEnd, AttemptLimits, Ending, Failure, Interrupt, SourceRunner, Worker};

/// A tick that has lost its lock is interrupted this long before the next tick. Half of the time is
/// for its cleanup, and half for the clocks of other machines.
const OVERLAP_MARGIN: Duration = Duration::from_secs(6);

/// Returns the message of a tick as it is to be sent, or why the tick fails. Its receiver learns
/// that the message is stored.
pub type SendHook = Arc<
    dyn Fn(Message, oneshot::Receiver<()>) -> BoxFuture<'static, Result<Message, String>>
        + Send
        + Sync,
>;

impl Schedule {
    /// Passes each turn to `act`. With a `destination`, a turn waits until the message of the
    /// previous one is finished.
    pub(super) async fn serve<F: Future<Output = Result<(), Error>>>(
        &self,
        worker: &Worker,
        destination: Option<&Queue>,
        stop: impl Future<Output = ()>,
        act: impl Fn(Arc<SourceRunner>, DueTick) -> F,
    ) -> Result<(), Error> {
        self.validate()?;

        let mut stop = std::pin::pin!(stop);
        let peers = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            () = worker.slots.draining() => return Ok(()),
            peers = self.join_and_store_cron() => peers?,
        };

        let run = SourceRunner::new(worker, Source::new("schedule", self.name.clone()));
        let turns = self.due_ticks(worker, destination, &peers);
        let start = |turn| act(run.clone(), turn);
        tokio::select! {
            error = peers.keep_membership() => Err(error),
            never = self.triggers.poll_forever(&self.client) => match never {},
            result = run.serve(&self.client, stop, turns, start) => result,
        }
    }

    /// Stores the tick, runs it, and stores how it has ended.
    pub(super) async fn run_tick(
        &self,
        run: Arc<SourceRunner>,
        mut turn: DueTick,
        interrupt: Interrupt,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Error> {
        let key = self.key();
        let is_stored = tokio::select! {
            () = async {}, if planted(Bug::StartsUnstoredTick) => true,
            is_stored = turn.record.store_if_unchanged(&self.client, &key) => is_stored?,
            () = run.interrupted() => false,
        };

        if is_stored {
            turn.record.outcome =
                Some(self.supervise_tick(&run, &mut turn, &interrupt, work).await);
            if self.missed == Missed::Skip {
                turn.record.passed =
                    to_unix_seconds(self.skip_missed(from_unix_seconds(turn.record.passed)));
            }
            let _ =
                timeout(FINISH_TIMEOUT, turn.record.store_if_unchanged(&self.client, &key)).await;
        }

        turn.release_lock().await;
        Ok(())
    }

    pub(super) async fn send_tick(
        &self,
        mut turn: DueTick,
        queue: &Queue,
        message: Message,
        hook: Option<&SendHook>,
    ) -> Result<(), Error> {
        let due = self.cron.format(turn.tick.time);
        // An extra tick can share its second with another tick, and is no duplicate of that.
        let extra = turn.trigger.map(|trigger| format!("#{}", trigger.id)).unwrap_or_default();
        let id = format!("{}@{due}{extra}", self.name);
        let id =
            if planted(Bug::SendsTickUnderOwnId) { format!("{id}{}", turn.tick.token) } else { id };

        let message = message.id(&id).header("tick", &due);
        let (stored, news) = oneshot::channel();
        let hooked = match hook {
            Some(hook) => turn.guard.run(hook(message, news)).await,
            None => Ok(Ok(message)),
        };
        let message = match hooked {
            Ok(Ok(message)) => message,
            Ok(Err(reason)) => return self.fail_unsent_tick(turn, reason).await,
            // The next holder of the lock sends it.
            Err(_) => return Ok(()),
        };

        // A message with a delay is meant to wait, so the next tick does not wait for it.
        turn.record.message = message.delay.is_zero().then(|| id.clone());
        let (_, name) = queue.open().await?;
        turn.record.sent[0] =
            Some(Sent { queue: name.queue().to_owned(), group: name.group().to_owned(), id });
        check_message(queue.guarantees().await?, &message)?;

        // If the lock is lost meanwhile, its next holder sends the message.
        if let Ok(sent) =
            turn.guard.run(retry_transient_or_full(|| queue.send(message.clone()))).await
        {
            sent?;
            let _ = stored.send(());
            logging::info!(schedule = self.name, tick = due, "a tick is sent");
            turn.record.outcome = Some(Ok(()));
            turn.record.store_if_unchanged(&self.client, &self.key()).await?;
        }

        turn.release_lock().await;
        Ok(())
    }

    async fn fail_unsent_tick(&self, mut turn: DueTick, reason: String) -> Result<(), Error> {
        turn.record.outcome = Some(Err(storable_reason(&Failure::reject(reason))));
        turn.record.store_if_unchanged(&self.client, &self.key()).await?;
        turn.release_lock().await;
        Ok(())
    }

    fn due_ticks<'a>(
        &'a self,
        worker: &'a Worker,
        destination: Option<&'a Queue>,
        peers: &'a Peers,
    ) -> BoxStream<'a, Result<DueTick, Error>> {
        let next = move |(one_at_a_time, mut known): (Arc<Semaphore>, Option<Record>)| async move {
            let mut denials = RecentDenials::default();
            loop {
                let own = one_at_a_time.clone().acquire_owned().await.expect("it is never closed");
                let turn =
                    self.acquire_next_tick(worker, destination, peers, &mut known, own).await;
                if let Some(turn) = denials.pause_if_refused(turn).await? {
                    return Ok(Some((turn, (one_at_a_time, known))));
                }
            }
        };
        try_unfold((Arc::new(Semaphore::new(1)), None), next).boxed()
    }

    async fn supervise_tick(
        &self,
        run: &SourceRunner,
        DueTick { guard, tick, record, .. }: &mut DueTick,
        interrupt: &Interrupt,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), String> {
        let schedule = &self.name;
        let due = self.cron.format(tick.time);
        logging::info!(schedule, tick = due, "a tick starts");

        let span = logging::info_span!("tick", schedule, tick = due);
        let deadline = self.time_limit.map(|limit| clock::now().saturating_add(limit));
        let limits = AttemptLimits {
            lost: self.relock_until_overlap_risk(guard, from_unix_seconds(record.passed)),
            deadline,
        };
        let reason = match run.supervise(limits, interrupt, span, work).await {
            AttemptEnd::Returned(Ok(())) => return Ok(()),
            AttemptEnd::Returned(Err(error))
            | AttemptEnd::Interrupted(Ending::TimeLimit, Some(error)) => error.to_string(),
            AttemptEnd::Panicked(message) => format!("the handler panicked: {message}"),
            AttemptEnd::Interrupted(Ending::TimeLimit, None) => {
                overdue_reason(self.time_limit.unwrap_or_default())
            }
            AttemptEnd::Interrupted(Ending::Lost, _) => "the lock was lost".to_owned(),
            AttemptEnd::Interrupted(Ending::Stop, _) => "its worker has stopped".to_owned(),
        };

        let reason = storable_reason(&reason);
        logging::warn!(schedule, tick = due, reason, "a tick has failed");
        Err(reason)
    }

    /// Waits until another process could start a tick, and returns the time that is left.
    ///
    /// The stored record keeps everybody from starting this tick again. A tick therefore outlasts
    /// its lock until the next one is due, and takes the lock again meanwhile.
    #[compile_once]
    async fn relock_until_overlap_risk(&self, guard: &mut Guard, passed: SystemTime) -> Duration {
        loop {
            let loss = guard.lost().await;

            let latest = self.cron.next_after(passed).map(|next| next - OVERLAP_MARGIN);
            let latest =
                latest.filter(|latest| *latest > clock::system_time() && loss != Loss::Removed);
            let Some(latest) = latest else { return guard.grace() };

            logging::warn!(
                schedule = self.name,
                "the lock is lost; the tick may go on until the next"
            );
            tokio::select! {
                biased;
                () = wait_until(latest) => {
                    let late = clock::system_time().duration_since(latest).unwrap_or_default();
                    return (OVERLAP_MARGIN / 2).saturating_sub(late);
                }
                Ok(again) = self.lock() => *guard = again,
            }
        }
    }
}
