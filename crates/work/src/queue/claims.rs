//! Claims messages for a consumer, and keeps its subscription and its group in place.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_client::term::Term;
use althing_engine_api::support::idle::SAFETY_POLL;
use althing_engine_api::support::planted::{Bug, planted};
use althing_engine_api::{Error, clock};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::engine::{
    ClaimOptions, Claimed, ConsumerSettings, Feature, MessageQueues, Status, Subscription,
};
use super::inventory::{ConsumerState, OutcomeKind, Request, State};
use super::progress::Mark;
use super::renewals::Renewer;
use super::retry::ConsecutiveFailures;
use super::rules::ConsumerRules;
use super::telemetry;

/// The interval at which a consumer reads its group's policy. Where there is none, it checks after
/// this time without a message that the group exists.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// For an engine whose claims block. A claim blocks for at most the first time if a queue of lower
/// priority waits behind it. After an empty claim, the group counts as empty for the second time.
const PRIORITY_CLAIM_TIMINGS: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(500));
/// The time that a broker gets to finish deleting a group, before it is created again.
const GROUP_DELETION_WAIT: Duration = Duration::from_secs(1);
/// A claim that comes before its turn books a later one, so a consumer aims this much too late.
const TURN_MARGIN: Duration = Duration::from_millis(1);
/// The deliveries of a task beyond its last attempt, after which the engine makes it dead. A worker
/// can crash for another message while it records the death.
const DELIVERIES_FOR_DEATH: u32 = 3;
/// How long a consumer may pass on the turns that expired messages have taken.
const SPARE_TURN_LIFETIME: Duration = Duration::from_secs(1);

/// Fetches the messages of one consumer from the engine.
pub(super) struct Claimer {
    pub(super) inventory: Arc<ConsumerState>,
    pub(super) queues: Arc<dyn MessageQueues>,
    /// Whether a group that has vanished is created again.
    pub(super) keeps_group: bool,
    /// The consumer's own settings, if the group's policy replaces them.
    pub(super) own_rules: Option<ConsumerRules>,
    pub(super) poll: Option<Duration>,
}

/// A subscription, and how it was made.
pub(super) struct ActiveSubscription {
    pub(super) engine: Arc<dyn Subscription>,
    pub(super) renewer: Renewer,
    /// Whether the engine allows one attempt more than the consumer.
    isolates: bool,
}

/// What a consumer does next.
enum NextAction {
    Claim(usize),
    Subscribe,
    /// A handler has paused the group, and the engine does not know that yet.
    Rest(Duration),
}

/// The turns that expired messages have taken. The next messages get them, because a backlog of
/// expired messages would otherwise pass at the rate.
#[derive(Default)]
struct SpareTurns {
    count: usize,
    until: Duration,
}

impl SpareTurns {
    fn count(&self) -> Option<usize> {
        (self.count > 0 && clock::now() < self.until).then_some(self.count)
    }
}

impl Claimer {
    pub(super) async fn subscribe(&self) -> Result<ActiveSubscription, Error> {
        let ConsumerState { name, settings, .. } = &*self.inventory;
        if self.follows_policy() {
            self.refresh_policy().await?;
        }

        let (rules, isolates) =
            self.inventory.update_without_waking(|state| (state.rules, state.must_isolate()));
        let attempts_max = self.claim_options(rules, isolates).attempts_max;
        let settings = ConsumerSettings { attempts_max, ..settings.clone() };

        let engine = self.queues.subscribe(name, &settings).await?;
        let renewer = Renewer::new(self.inventory.clone(), engine.clone());
        Ok(ActiveSubscription { engine, renewer, isolates })
    }

    /// Like [`Self::subscribe`], until it succeeds.
    pub(super) async fn subscribe_with_retries(&self) -> ActiveSubscription {
        let mut failures = ConsecutiveFailures::default();
        loop {
            match self.subscribe().await {
                Ok(subscribed) => return subscribed,
                Err(error) => self.pause_or_report_error(&mut failures, error).await,
            }
            self.inventory.wait_until(|state| state.error.is_none().then_some(())).await;
        }
    }

    /// Claims on demand. Returns when it needs a new subscription and holds no message.
    ///
    /// A claim is never cancelled, because its messages would wait for their lease.
    pub(super) async fn run_claim_loop(&self, subscribed: &ActiveSubscription, wait: Duration) {
        let inventory = &self.inventory;
        let ActiveSubscription { engine, isolates, .. } = subscribed;
        let prefetch_max = inventory.settings.prefetch_max;
        let mut failures = ConsecutiveFailures::default();
        let mut checked = clock::now();
        let mut is_stale = false;
        let mut has_waited = false;
        let mut spare = SpareTurns::default();

        loop {
            let demand = |state: &mut State| {
                let is_outdated = is_stale || state.must_isolate() != *isolates;
                match (state.is_closed, is_outdated && state.holds.is_empty()) {
                    (true, _) => None,
                    (false, true) => Some(NextAction::Subscribe),
                    (false, false) => (state.own_pause().map(NextAction::Rest))
                        .or_else(|| state.start_claim(prefetch_max).map(NextAction::Claim)),
                }
            };
            let limit = match self.next_action(&**engine, take(&mut has_waited), demand).await {
                NextAction::Claim(limit) => limit,
                NextAction::Subscribe => return,
                NextAction::Rest(time) => {
                    self.rest(time).await;
                    continue;
                }
            };

            // The policy can have changed during long work.
            if self.follows_policy() && clock::since(checked) > 2 * GROUP_CHECK_INTERVAL {
                let _ = self.refresh_policy().await;
            }

            let options =
                self.claim_options(inventory.update_without_waking(|state| state.rules), *isolates);
            let found = self.claim_once(subscribed, (limit, wait, options), &mut spare).await;

            let idle = matches!(found, Ok(0)).then(|| wait_for_more(&**engine, options)).flatten();
            let empty_until = match (&found, &idle) {
                (_, Some(_)) => Duration::MAX,
                (Ok(0), None) => clock::now() + PRIORITY_CLAIM_TIMINGS.1,
                _ => Duration::ZERO,
            };
            inventory.update(|state| {
                state.empty_until = empty_until;
                state.waits_for_turn = engine.next_turn().is_some();
                state.outage.take_if(|_| found.is_ok());
                state.note_result(Request::Claim, found.as_ref().err());
            });

            if matches!(found, Ok(1..)) && !self.follows_policy() {
                checked = clock::now();
            }

            let is_final = found.as_ref().is_err_and(|error| !failures.may_retry(error));
            if self.keeps_group && (is_final || clock::since(checked) > GROUP_CHECK_INTERVAL) {
                // An engine that cannot answer this fails the claims too, which are reported.
                let was_gone = self.recreate_group_if_gone().await.unwrap_or(false);
                (checked, is_stale) = (clock::now(), is_stale || was_gone);
                if was_gone {
                    continue;
                }
            }

            match found {
                Ok(_) => failures = ConsecutiveFailures::default(),
                Err(error) => self.pause_or_report_error(&mut failures, error).await,
            }
            if let Some(idle) = idle {
                idle.await;
                has_waited = true;
                inventory.update_without_waking(|state| state.empty_until = Duration::ZERO);
            }
        }
    }

    /// Waits for `demand`. A consumer that `has_waited` may have been woken in place of all others.
    async fn next_action(
        &self,
        engine: &dyn Subscription,
        has_waited: bool,
        demand: impl Fn(&mut State) -> Option<NextAction>,
    ) -> NextAction {
        let action = self.inventory.update_without_waking(&demand);
        if has_waited && !matches!(action, Some(NextAction::Claim(_))) {
            engine.step_aside().await;
        }
        match action {
            Some(action) => action,
            None => self.inventory.wait_until(demand).await,
        }
    }

    /// Buffers the messages of one claim, and returns their number.
    async fn claim_once(
        &self,
        ActiveSubscription { engine, renewer, isolates }: &ActiveSubscription,
        (mut limit, wait, mut options): (usize, Duration, ClaimOptions),
        spare: &mut SpareTurns,
    ) -> Result<usize, Error> {
        let inventory = &self.inventory;
        let start = clock::now();
        let (attempts_max, is_awaited) = inventory.update_without_waking(|state| {
            (state.rules.attempts_max, state.has_lower_priority && start >= state.empty_until)
        });
        let wait = if is_awaited { wait.min(PRIORITY_CLAIM_TIMINGS.0) } else { wait };

        let pace = options.pace;
        if let Some(turns) = spare.count() {
            (limit, options.pace) = (limit.min(turns), None);
        }

        let mut claimed = engine.claim_with(limit, wait, options).await;
        telemetry::record_receive(&inventory.name, start, &claimed);
        let mut messages = claimed.as_mut().map(take).unwrap_or_default();
        let count = messages.len();

        let term = Term::new(start, inventory.settings.lease);
        let expired = self.remove_expired(&mut messages, term);
        if pace.is_some() && count > 0 {
            *spare = SpareTurns { count: expired, until: clock::now() + SPARE_TURN_LIFETIME };
        }
        if *isolates
            && inventory
                .update_without_waking(|state| state.any_past_last_attempt(&messages, attempts_max))
        {
            let name = &inventory.name;
            logging::warn!("a message of {name} was in a crash; its last attempt runs alone");
        }

        let term = renewer.renew_if_claim_slow(&messages, term).await;

        // A claim is full also if some of its messages had expired. Otherwise a backlog of expired
        // messages would cost a round trip each.
        let is_full = count == limit;
        inventory
            .update(|state| state.end_claim(messages, is_full, term, (attempts_max, *isolates)));
        claimed.map(|_| count)
    }

    /// Ends the messages that have expired, and returns their number.
    fn remove_expired(&self, messages: &mut Vec<Claimed>, term: Term) -> usize {
        let count = messages.iter().filter(|claimed| claimed.message.has_expired()).count();
        let is_dropped = |claimed: &mut Claimed| {
            let message = &claimed.message;
            count > 0
                && self.inventory.update_without_waking(|state| state.drops_as_expired(message))
        };
        for Claimed { message, receipt, .. } in messages.extract_if(.., is_dropped) {
            let queue = &self.inventory.name;
            logging::warn!(%queue, id = message.id.as_deref(), "a message has expired");
            self.inventory
                .update(|state| state.settle_unstarted(receipt, term, OutcomeKind::Expired));
        }
        count
    }

    /// Waits until the engine knows of a handler's pause, or until that has ended.
    async fn rest(&self, time: Duration) {
        self.inventory.update(|state| {
            (state.empty_until, state.waits_for_turn) = (Duration::MAX, true);
        });
        let is_over = |state: &mut State| state.own_pause().is_none().then_some(());
        let _ = timeout(time, self.inventory.wait_until(is_over)).await;
        self.inventory.update_without_waking(|state| state.empty_until = Duration::ZERO);
    }

    fn claim_options(&self, rules: ConsumerRules, isolates: bool) -> ClaimOptions {
        let mut options = ClaimOptions::new(&self.inventory.settings);
        let last_start =
            self.inventory.update_without_waking(|state| self.inventory.last_start(state));
        let extra = u32::from(isolates) + last_start.map_or(0, |_| DELIVERIES_FOR_DEATH);
        options.attempts_max = rules.attempts_max.saturating_add(extra);
        (options.running_max, options.poll) = (rules.running_max, self.poll);
        options.running_max.take_if(|_| planted(Bug::IgnoresRunningLimit));
        options.pace = rules.pace();
        options.pace.take_if(|_| planted(Bug::StartsWithoutTurn));
        options
    }

    fn follows_policy(&self) -> bool {
        self.own_rules.is_some() && self.inventory.guarantees.supports(Feature::Control)
    }

    /// Applies the group's policy, and returns whether the group exists.
    async fn refresh_policy(&self) -> Result<bool, Error> {
        let Some(Status { control, totals, .. }) = self.queues.status(&self.inventory.name).await?
        else {
            return Ok(false);
        };

        self.inventory.update_without_waking(|state| state.progress = totals.map(Mark::now));
        if let Some(own) = self.own_rules {
            let rules = ConsumerRules { stored: control.policy, ..own.with_policy(control.policy) };
            self.inventory.update(|state| state.rules = rules);
        }
        Ok(true)
    }

    /// Creates the group if it has vanished, and returns whether it had.
    async fn recreate_group_if_gone(&self) -> Result<bool, Error> {
        let name = &self.inventory.name;
        if self.refresh_policy().await? {
            return Ok(false);
        }

        sleep(GROUP_DELETION_WAIT).await;
        logging::warn!(
            "the group {name} was deleted or the engine lost it, so its messages are gone; \
             creating it again"
        );
        // If this fails, the new subscription creates it or reports why not.
        let _ = self.queues.create_group(name).await;
        Ok(true)
    }

    /// Pauses after an error that may pass, and gives any other to the next receiver.
    async fn pause_or_report_error(&self, failures: &mut ConsecutiveFailures, error: Error) {
        if failures.may_retry(&error) {
            self.inventory.update(|state| state.outage = Some(error.clone()));
            failures.report_and_back_off("cannot receive messages", &error).await;
        } else {
            self.inventory.update(|state| state.error = Some(error))
        }
    }
}

/// Returns the wait after an empty claim, unless the engine's claims block.
fn wait_for_more(engine: &dyn Subscription, options: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
    let Some(turn) = engine.next_turn() else { return engine.idle(options) };
    // An operator can raise the rate, or end the pause.
    let longest = SAFETY_POLL.max(options.poll.unwrap_or_default());
    Some(sleep(turn.min(longest) + TURN_MARGIN).boxed())
}
