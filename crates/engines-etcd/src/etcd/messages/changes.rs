//! Wakes an idle consumer with a watch on its group.
//!
//! Only one consumer gets a message. So in a large group, only those that have had the latest ones
//! claim at once. The others spread their claims over a time that grows with their number.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::time::Duration;

use althing_engine_api::support::idle::Idle;
use althing_etcd_api::etcdserverpb::WatchCreateRequest;
use althing_etcd_api::etcdserverpb::watch_create_request::FilterType;
use althing_etcd_api::mvccpb::Event;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::group::Group;
use crate::etcd::keys::prefix_end;
use crate::etcd::watches::Subscription;

/// The most consumers that all claim at once.
const SMALL_GROUP: u32 = 4;
/// The mean time between the claims of two further consumers.
const SPACING: Duration = Duration::from_millis(5);

/// The watch of one consumer. A busy consumer does not read it, so it overflows and ends.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) idle: Idle,
    /// With whether it is that of a group with a limit.
    watch: Mutex<Option<(Subscription, bool)>>,
    /// The revision up to which the last claim has seen the group.
    seen: AtomicI64,
    has_event: AtomicBool,
    consumers: AtomicU32,
    /// Whether it has had a message since the last event.
    has_won: AtomicBool,
}

impl Changes {
    pub(super) fn set_seen(&self, revision: i64, consumers: i64) {
        self.seen.store(revision, Ordering::Relaxed);
        self.consumers.store(consumers.try_into().unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(super) fn note_messages(&self) {
        self.has_won.store(true, Ordering::Relaxed);
        self.idle.reset();
    }

    /// Returns whether an event has ended the last wait, and clears that flag.
    pub(super) fn take_event(&self) -> bool {
        self.has_event.swap(false, Ordering::Relaxed)
    }

    /// Waits for a change since the last claim, but no longer than `poll`. Under a limit of
    /// running messages, each outcome is one.
    pub(super) async fn wait(&self, group: &Group, poll: Duration, has_limit: bool) {
        let is_first = self.has_won.load(Ordering::Relaxed);
        let rivals = self.consumers.load(Ordering::Relaxed).saturating_sub(SMALL_GROUP);
        let spread = if is_first { Duration::ZERO } else { SPACING * rivals };

        // The polls of so many find a message as soon, and spare the server as many events.
        if spread > poll / 2 {
            *self.watch.lock().await = None;
            return sleep(poll.mul_f64(rand::random_range(0.75..1.0))).await;
        }

        let start = Instant::now();
        self.wait_for_event(group, poll, has_limit).await;
        if !spread.is_zero() {
            let time = start.elapsed() + spread.mul_f64(rand::random());
            sleep_until(start + time.min(poll)).await;
        }
    }

    async fn wait_for_event(&self, group: &Group, poll: Duration, has_limit: bool) {
        let mut watch = self.watch.lock().await;
        let Some((subscription, _)) = watch.as_mut().filter(|watch| watch.1 == has_limit) else {
            // A new watch misses what came before it, so the caller claims again.
            let subscription = group.store.watches.subscribe(&watched(group, has_limit)).await;
            *watch = subscription.ok().map(|subscription| (subscription, has_limit));
            if watch.is_none() {
                self.idle.wait(false, poll, std::future::pending::<()>()).await;
            }
            return;
        };
        let seen = self.seen.load(Ordering::Relaxed);
        let mut is_open = true;
        let changed = async {
            let is_new = |it: &Event| it.kv.as_ref().is_none_or(|pair| pair.mod_revision > seen);
            is_open = subscription.next(is_new).await;
            self.has_event.store(is_open, Ordering::Relaxed);
            self.has_won.fetch_and(!is_open, Ordering::Relaxed);
        };
        self.idle.wait(true, poll, changed).await;
        watch.take_if(|_| !is_open);
    }
}

/// A send changes the tail, a retry the head, and an expired lease deletes a consumer's key.
fn watched(Group { keys, .. }: &Group, has_limit: bool) -> Vec<WatchCreateRequest> {
    let one = |key: String| WatchCreateRequest { key: key.into(), ..Default::default() };
    let deletions = |part| WatchCreateRequest {
        range_end: prefix_end(&keys.at(part)).into(),
        filters: vec![FilterType::Noput.into()],
        ..one(keys.at(part))
    };

    let mut watched = vec![one(keys.tail.clone()), one(keys.at("head")), deletions("consumer/")];
    watched.extend(has_limit.then(|| deletions("held/")));
    watched
}
