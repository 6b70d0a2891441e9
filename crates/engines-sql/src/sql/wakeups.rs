//! How idle consumers learn that their queue has changed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::GroupName;
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::{Polling, Subscription, Subscriptions, Topic};

/// The default polling interval on a database without notifications.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tells idle consumers that their queue has changed.
#[async_trait]
pub(crate) trait Wakeups: fmt::Debug + Send + Sync + 'static {
    /// Returns how a consumer learns of the changes of other processes.
    fn wakes(&self) -> Wakes;

    /// With a [`Line`], the result wakes only for [`Called::All`].
    fn subscribe(&self, queue: &str) -> Subscription;

    /// Call it after the change has committed.
    async fn announce(&self, queue: &str, called: Called);

    /// Returns a new consumer's place, if the idle consumers form a line.
    fn line(&self, _group: &GroupName) -> Option<Box<dyn Line>> {
        None
    }
}

/// The consumers of each group that a change concerns.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "only it has a line"))]
pub(crate) enum Called {
    All,
    Next(usize),
}

#[cfg(feature = "postgres")]
impl Called {
    pub(crate) const fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Next(one), Self::Next(other)) => Self::Next(one.saturating_add(other)),
            _ => Self::All,
        }
    }
}

/// One consumer's place in the [line](althing_engine_api::support::line) of its group.
#[async_trait]
pub(crate) trait Line: fmt::Debug + Send + Sync {
    /// Call it before each wait. Returns the number of consumers before this one.
    fn join(&self, is_notified: bool) -> usize;

    /// Waits until it should claim. Returns whether it was called.
    async fn wait(&self) -> bool;

    fn note_call_for_all(&self);

    fn start_claim(&self);

    fn leave_with_messages(&self);

    /// Leaves without a claim, and passes a call on.
    async fn step_aside(&self);
}

/// Wakes only the consumers of this process.
#[derive(Debug, Default)]
pub(crate) struct LocalWakeups(Arc<Subscriptions>);

#[async_trait]
#[prove_send_once]
impl Wakeups for LocalWakeups {
    fn wakes(&self) -> Wakes {
        Wakes::Asks(POLL_INTERVAL)
    }

    fn subscribe(&self, queue: &str) -> Subscription {
        self.0.subscribe(Topic::Queue(queue.to_owned()), Polling::new(POLL_INTERVAL, POLL_INTERVAL))
    }

    async fn announce(&self, queue: &str, _: Called) {
        self.0.wake(|topic| matches!(topic, Topic::Queue(name) if name == queue));
    }
}
