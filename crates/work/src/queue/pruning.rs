//! Deletes the dead messages that exceed the limits of their group. Every consumer does it.
//!
//! Engines list the dead in the order of sending, which is nearly that of their deaths. So a pass
//! ends at the first page that has nothing to delete, and its cost follows what it deletes.

use std::mem::take;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::{Error, clock};
use tokio::time::{sleep, timeout};

use super::engine::EXPIRED_REASON;
use super::inventory::ConsumerState;
use super::{Peeked, Queue, Stage};

/// The least time between two passes.
const PASS_PAUSE_MIN: Duration = Duration::from_secs(5);
/// The longest time between two passes. A consumer is not told of the deaths that others cause.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The time that a consumer spends on its last pass.
const LAST_PASS_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_SIZE: usize = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DeadLetterLimits {
    pub(super) count: Option<u32>,
    pub(super) age: Option<Duration>,
}

/// Makes a pass when the limits change, after a death, and when an age is reached.
pub(super) async fn run(queue: &Queue, inventory: &ConsumerState) {
    let mut applied = DeadLetterLimits::default();
    let mut due = Duration::ZERO;

    loop {
        let limits = inventory.update_without_waking(|state| state.rules.dead);
        let may_exceed = inventory.update_without_waking(|state| take(&mut state.has_new_dead))
            && limits.count.is_some();
        if limits.are_set() && (limits != applied || may_exceed || clock::now() >= due) {
            due = clock::now()
                + limits
                    .prune_once(queue)
                    .await
                    .unwrap_or_else(warn_of_failed_pass)
                    .min(PASS_INTERVAL_MAX);
        }
        applied = limits;
        sleep(PASS_PAUSE_MIN).await;
    }
}

/// Makes a last pass, because a consumer can end before its first.
pub(super) async fn run_last_pass(queue: &Queue, inventory: &ConsumerState) {
    let limits = inventory.update_without_waking(|state| state.rules.dead);
    if limits.are_set()
        && let Ok(Err(error)) = timeout(LAST_PASS_TIMEOUT, limits.prune_once(queue)).await
    {
        warn_of_failed_pass(error);
    }
}

/// Logs the failure of a pass, and returns the time until the next one.
fn warn_of_failed_pass(error: Error) -> Duration {
    logging::warn!(%error, "cannot delete the dead messages beyond their limits");
    if error.is_transient() { PASS_PAUSE_MIN } else { PASS_INTERVAL_MAX }
}

impl DeadLetterLimits {
    pub(super) const fn are_set(self) -> bool {
        self.count.is_some() || self.age.is_some()
    }

    /// Makes one pass, and returns the time until the next message reaches its age.
    async fn prune_once(self, queue: &Queue) -> Result<Duration, Error> {
        let (queues, name) = queue.open().await?;
        let mut due_in = self.age.unwrap_or(Duration::MAX);
        let mut excess = self.count_above_limit(queue).await?;
        let mut after = None;

        while excess > 0 || self.age.is_some() {
            let mut page = queues.peek(name, Stage::Dead, after.as_deref(), PAGE_SIZE).await?;
            after = page.last().map(|dead| dead.cursor.clone());
            // Messages without a time of death must not hide the later ones.
            let may_end = page.last().is_none_or(|dead| dead.time.is_some());

            if excess > 0 {
                // Another consumer may have deleted the excess before this one read its page.
                excess = excess.min(self.count_above_limit(queue).await?);
            }

            // The expired messages among them go first, and then the oldest,
            // because operators need the recent failures most.
            page.sort_by_key(|dead| (dead.reason.as_deref() != Some(EXPIRED_REASON), dead.time));
            page.retain(|dead| {
                let time_to_keep =
                    if excess > 0 { Duration::ZERO } else { self.time_to_keep(dead) };
                excess = excess.saturating_sub(1);
                if !time_to_keep.is_zero() {
                    due_in = due_in.min(time_to_keep);
                }
                time_to_keep.is_zero()
            });

            if page.is_empty() && may_end {
                break;
            }

            let count = if page.is_empty() { 0 } else { queues.discard(name, &page).await? };
            if count < page.len() as u64 {
                // What another consumer has deleted may have counted twice against the excess.
                due_in = Duration::ZERO;
            }
            if count > 0 {
                logging::info!(queue = %name, count, "deleted dead messages beyond their limits");
            }
        }
        Ok(due_in)
    }

    async fn count_above_limit(self, queue: &Queue) -> Result<u64, Error> {
        let Some(limit) = self.count else { return Ok(0) };
        Ok(queue.counts().await?.dead.saturating_sub(limit.into()))
    }

    /// Returns how long a message stays. One without a time of death stays for ever.
    fn time_to_keep(self, dead: &Peeked) -> Duration {
        let end = dead.time.zip(self.age).and_then(|(time, age)| time.checked_add(age));
        end.map_or(Duration::MAX, |end| {
            end.duration_since(clock::system_time()).unwrap_or_default()
        })
    }
}
