//! One turn of a transaction: the holder of its message makes calls until all of them wait.
//!
//! The record names that message. Whoever gives the transaction new work names a new one, so nobody
//! waits for a holder that sleeps or hangs. Each answer is stored before the calls that follow it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::{Error, clock};
use althing_work::queue::retry::retry_transient_or_full;
use althing_work::queue::{Message, Queue};
use althing_work::work::Failure;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::address::Address;
use super::attempts::{AttemptEvent, Attempts};
use super::coordinator::CoordinatorState;
use super::http::HttpCaller;
use super::machines::Call;
use super::record::{Record, is_undecodable, unix_time};
use super::request::Request;
use super::store::StoredRecord;
use super::task_call::CallTicket;
use super::withdrawal::withdraw_tasks;
use super::{FailingCall, parking};
use crate::tasks::step::StepAnswer;

/// The interval at which a turn with a long call looks for the changes of others.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// A kept turn rewrites its record once that is unchanged for this long.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// The pause of a call whose service has no room, beside other calls. It costs no attempt.
const BUSY_SERVICE_PAUSE: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10);
/// The pause of a turn after an error of the engine.
pub(super) const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// Maximum events in one write. Each one replays the whole transaction.
const EVENTS_PER_WRITE_MAX: usize = 32;
const DONE_BY_HAND_REASON: &str = "\
    the step was done by hand, so its service may ignore the undo; settle the undo too, or retry \
    this one saga to call the service";

/// How a turn has ended.
pub(super) enum Rest {
    /// The transaction has another turn, or is gone.
    Replaced,
    /// The turn is needed again after this time.
    For(Duration),
    Finished(Box<StoredRecord>),
}

/// Handles one message. It is postponed for as long as the transaction has nothing to do.
pub(super) async fn handle_turn(
    shared: &CoordinatorState,
    http: &HttpCaller,
    message: &Message,
) -> Result<(), Failure> {
    let reply = CallTicket::of_reply(message);
    let body = String::from_utf8_lossy(&message.body);
    let id = reply.as_ref().map_or(&*body, |(ticket, _)| &ticket.id);
    if super::check_id(id).is_err() {
        return Err(Failure::reject("the message names no transaction"));
    }

    let name = message.id.as_deref();
    let pause = if message.key.is_some() {
        Box::pin(parking::look_for_room(shared, &http.gate, id, name)).await
    } else {
        let turn = Turn { shared, http, id, name, token: rand::random(), is_kept: false };
        conclude(shared, id, turn.load_and_run(reply.as_ref()).await).await
    };
    match pause {
        Ok(None) => Ok(()),
        Ok(Some(pause)) => Err(Failure::postpone(pause, "the transaction waits")),
        // The sweep reports it.
        Err(error) if is_undecodable(&error) => Ok(()),
        Err(error) => Err(Failure::postpone(ERROR_PAUSE, error)),
    }
}

/// Takes a turn that has no message.
pub(super) async fn take_kept_turn(
    shared: &CoordinatorState,
    http: &HttpCaller,
    id: &str,
    name: Option<&str>,
    stored: StoredRecord,
) -> Result<Rest, Error> {
    Turn { shared, http, id, name, token: rand::random(), is_kept: true }.run(Some(stored)).await
}

/// Archives a finished transaction. Returns the time until the turn is needed again, if it is.
pub(super) async fn conclude(
    shared: &CoordinatorState,
    id: &str,
    rest: Result<Rest, Error>,
) -> Result<Option<Duration>, Error> {
    match rest? {
        Rest::For(pause) => Ok(Some(pause)),
        Rest::Finished(stored) => {
            Ok(shared.store.archive(id, &stored).await?.is_none().then_some(Duration::ZERO))
        }
        Rest::Replaced => Ok(None),
    }
}

#[derive(Clone, Copy)]
struct Turn<'a> {
    shared: &'a CoordinatorState,
    http: &'a HttpCaller,
    id: &'a str,
    /// The ID that its message has, or will have.
    name: Option<&'a str>,
    /// A random number that tells this turn from other holders of the same message.
    token: u32,
    is_kept: bool,
}

/// The calls of a turn. Dropping one aborts it.
#[derive(Default)]
struct RunningCalls<'a> {
    running: Vec<(Attempts, BoxFuture<'a, Option<AttemptEvent>>)>,
    busy_until: BusyUntil,
}

/// Until when each call waits, because its service has too many unanswered calls.
type BusyUntil = BTreeMap<Call, Duration>;

impl<'a> Turn<'a> {
    async fn load_and_run(self, reply: Option<&(CallTicket, StepAnswer)>) -> Result<Rest, Error> {
        let mut found = self.shared.store.load_existing(self.id).await?;
        if let Some((ticket, answer)) = reply {
            found = self
                .update_record(found, |record| record.apply_reply(self.name, ticket, answer))
                .await?;
        }
        self.run(found).await
    }

    /// Advances the transaction, and makes its due calls.
    async fn run(self, mut found: Option<StoredRecord>) -> Result<Rest, Error> {
        let store = &self.shared.store;
        let mut calls = RunningCalls::default();
        let mut events = Vec::new();
        let mut written_at = clock::now();
        loop {
            let revision = found.as_ref().and_then(StoredRecord::revision);
            let advance = |record: &mut Record| {
                self.owns_record(record)
                    && self.apply_events_and_deadline(record, &events, &calls.busy_until)
            };
            let Some(mut stored) = self.update_record(found, advance).await? else {
                return Ok(Rest::Replaced);
            };
            if stored.revision() != revision {
                written_at = clock::now();
            }

            if !self.owns_record(&stored.record) {
                self.withdraw_late_sends(&mut stored.record, &events).await;
                return Ok(Rest::Replaced);
            }

            let due = stored.record.due_calls();
            calls.running.retain(|(attempts, _)| due.contains(&attempts.call));
            withdraw_tasks(&self.shared.client, self.id, &mut stored.record).await;
            if due.is_empty() && stored.record.is_finished() {
                self.shared.waiters.notify(self.id, &stored.record);
                return Ok(Rest::Finished(stored.into()));
            }

            let pause = self.start_calls(&stored.record, &due, &mut calls);
            if calls.running.is_empty() {
                let lacks_room = !due.is_empty() && due.iter().all(|call| calls.lacks_room(*call));
                return if lacks_room { self.park(stored).await } else { Ok(Rest::For(pause)) };
            }

            let ended = timeout(pause.min(RELOAD_INTERVAL), calls.next_events()).await;
            let has_timed_out = ended.is_err();
            events = ended.unwrap_or_default();

            // An outage of the engine must not abort a call, or keep it from its answer.
            let must_renew =
                self.is_kept && events.is_empty() && clock::since(written_at) > RENEWAL_INTERVAL;
            if must_renew
                && let Ok(Ok(_)) = timeout(ERROR_PAUSE, store.save(self.id, &stored)).await
            {
                written_at = clock::now();
            }
            found = Some(stored);
            if (has_timed_out || must_renew)
                && let Ok(Ok(again)) = timeout(ERROR_PAUSE, store.load(self.id)).await
            {
                found = again;
            }
        }
    }

    fn owns_record(self, record: &Record) -> bool {
        record.turn.as_deref() == self.name
    }

    async fn park(self, mut stored: StoredRecord) -> Result<Rest, Error> {
        stored.record.park();
        if self.shared.store.save(self.id, &stored).await?.is_none() {
            return Ok(Rest::For(Duration::ZERO));
        }
        self.shared.post.try_send_turn(stored.record.turn_message(self.id)).await;
        Ok(Rest::Replaced)
    }

    /// A repair can have looked for these messages before they arrived.
    async fn withdraw_late_sends(self, record: &mut Record, events: &[(Attempts, AttemptEvent)]) {
        let sent = events.iter().filter(|(_, event)| matches!(event, AttemptEvent::Sent { .. }));
        record.attempts.extend(sent.map(|(attempts, _)| *attempts));
        withdraw_tasks(&self.shared.client, self.id, record).await;
    }

    /// Applies the events and the deadline. Returns whether the record has changed.
    fn apply_events_and_deadline(
        self,
        record: &mut Record,
        events: &[(Attempts, AttemptEvent)],
        busy_until: &BusyUntil,
    ) -> bool {
        let mut is_changed = false;
        for (seen, event) in events {
            is_changed |= record.apply_event(*seen, event.clone());
        }

        if record.has_expired() {
            record.expire();
            return true;
        }
        record.update_pivot_caller(self.token, |record, call| {
            earliest_start(record, call, busy_until)
        }) || is_changed
    }

    /// Stores a change, and repeats it on the newer record after a conflict.
    async fn update_record(
        self,
        mut found: Option<StoredRecord>,
        change: impl Fn(&mut Record) -> bool,
    ) -> Result<Option<StoredRecord>, Error> {
        let store = &self.shared.store;
        while let Some(stored) = &mut found {
            let trouble = stored.record.trouble.clone();
            if !change(&mut stored.record) {
                break;
            }

            store.set_bodies_apart(self.id, stored).await;
            if let Some(revision) = retry_transient_or_full(|| store.save(self.id, stored)).await? {
                stored.set_revision(revision);
                self.log_failing_call_changes(&stored.record, &trouble);
                break;
            }
            found = store.load(self.id).await?;
        }
        Ok(found)
    }

    /// Starts the calls whose time has come. Returns the time until the next, or the deadline.
    fn start_calls(self, record: &Record, due: &[Call], calls: &mut RunningCalls<'a>) -> Duration {
        let now = unix_time();
        let mut next = record.effective_deadline().unwrap_or(Duration::MAX);

        for call in due {
            let attempts = record.attempts_for(*call);
            let start = earliest_start(record, *call, &calls.busy_until);
            if start > now || !record.may_start(self.token, *call) {
                next = next.min(start);
            } else if !calls.running.iter().any(|(running, _)| running.call == *call) {
                calls.running.push((attempts, self.start_attempt(record, attempts)));
            }
        }
        next.saturating_sub(now)
    }

    fn start_attempt(
        self,
        record: &Record,
        attempts: Attempts,
    ) -> BoxFuture<'a, Option<AttemptEvent>> {
        let failed = |error| Some(AttemptEvent::Answered(StepAnswer::Failed(error)));
        let at_once = |event| std::future::ready(event).boxed();

        let request = Request::new(self.id, record, attempts.call);
        match address_of(record, attempts.call) {
            _ if record.done_by_hand.contains(&attempts.call.1) => {
                at_once(failed(DONE_BY_HAND_REASON.to_owned()))
            }
            _ if attempts.is_accepted => at_once(Some(AttemptEvent::Overdue { is_queued: false })),
            Ok(Address::Wait(_)) if attempts.is_sent => {
                at_once(Some(AttemptEvent::Answered(StepAnswer::Done(None))))
            }
            Ok(Address::Wait(_)) => {
                at_once(Some(AttemptEvent::Sent { was_retried: false, has_duplicate: false }))
            }
            Ok(Address::Http(url)) => {
                self.http.call(url, record.patience(attempts.call), request).boxed()
            }
            Ok(Address::Task { queue, name }) => {
                let ticket = CallTicket::new(self.id, record, attempts);
                Box::pin(async move {
                    let event = if attempts.is_sent {
                        ticket.check_overdue(&Queue::new(&self.shared.client, &queue)).await
                    } else {
                        ticket.send(&self.shared.post, &queue, &name, request).await
                    };
                    event.map_or_else(|error| failed(error.to_string()), Some)
                })
            }
            Err(error) => at_once(failed(error)),
        }
    }

    fn log_failing_call_changes(self, record: &Record, before: &[FailingCall]) {
        let transaction = self.id;
        let service = |failing: &FailingCall| {
            address_of(record, failing.call()).ok().map(|address| address.service_name())
        };

        for call in record.trouble.iter().filter(|call| !before.contains(call)) {
            let service = service(call);
            let error = &call.error;
            logging::warn!(transaction, service, error, "service call keeps failing; retrying");
        }

        let has_succeeded = |call: &&FailingCall| {
            record.answers.contains(&(call.operation, call.branch, false))
                || record.settled.contains(&call.branch)
        };
        for service in before.iter().filter(has_succeeded).map(service) {
            logging::info!(transaction, service, "service call succeeded after retries");
        }
    }
}

impl RunningCalls<'_> {
    fn lacks_room(&self, call: Call) -> bool {
        self.busy_until.get(&call).is_some_and(|until| *until > unix_time())
    }

    /// Waits until a call ends. A cancelled wait loses no event.
    async fn next_events(&mut self) -> Vec<(Attempts, AttemptEvent)> {
        poll_fn(|context| {
            let count = self.running.len();
            let mut events = Vec::new();
            self.running.retain_mut(|(seen, call)| {
                match (events.len() < EVENTS_PER_WRITE_MAX).then(|| call.poll_unpin(context)) {
                    Some(Poll::Ready(Some(event))) => events.push((*seen, event)),
                    Some(Poll::Ready(None)) => {
                        let until = unix_time() + rand::random_range(BUSY_SERVICE_PAUSE);
                        self.busy_until.insert(seen.call, until);
                    }
                    _ => return true,
                }
                false
            });
            if self.running.len() < count { Poll::Ready(events) } else { Poll::Pending }
        })
        .await
    }
}

/// Returns the earliest Unix time at which a call may start.
fn earliest_start(record: &Record, call: Call, busy_until: &BusyUntil) -> Duration {
    record.attempts_for(call).wait_end().max(busy_until.get(&call).copied().unwrap_or_default())
}

fn address_of(record: &Record, call: Call) -> Result<Address, String> {
    Address::parse(record.address(call).unwrap_or_default())
}
