//! Wakes an idle consumer with a watch on its group.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use althing_engine_api::support::idle::Idle;
use althing_etcd_api::etcdserverpb::WatchCreateRequest;
use althing_etcd_api::etcdserverpb::watch_create_request::FilterType;
use althing_etcd_api::mvccpb::Event;
use tokio::sync::Mutex;

use super::group::Group;
use crate::etcd::keys::prefix_end;
use crate::etcd::watches::Subscription;

/// The watch of one consumer. A busy consumer does not read it, so it overflows and ends.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) idle: Idle,
    watch: Mutex<Option<Subscription>>,
    /// The revision up to which the last claim has seen the head and the tail.
    seen: AtomicI64,
    has_event: AtomicBool,
}

impl Changes {
    pub(super) fn set_seen(&self, revision: i64) {
        self.seen.store(revision, Ordering::Relaxed);
    }

    /// Returns whether an event has ended the last wait, and clears that flag.
    pub(super) fn take_event(&self) -> bool {
        self.has_event.swap(false, Ordering::Relaxed)
    }

    /// Waits for a change since the last claim, but no longer than `poll`.
    pub(super) async fn wait(&self, group: &Group, poll: Duration) {
        let mut watch = self.watch.lock().await;
        let Some(subscription) = &mut *watch else {
            // A new watch misses what came before it, so the caller claims again.
            *watch = group.store.watches.subscribe(&watched(group)).await.ok();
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
        };
        self.idle.wait(true, poll, changed).await;
        watch.take_if(|_| !is_open);
    }
}

/// A send changes the tail, an outcome the head, and an expired lease deletes a consumer's key.
fn watched(Group { keys, .. }: &Group) -> [WatchCreateRequest; 3] {
    let one = |key: String| WatchCreateRequest { key: key.into(), ..Default::default() };
    let consumers = WatchCreateRequest {
        range_end: prefix_end(&keys.at("consumer/")).into(),
        filters: vec![FilterType::Noput.into()],
        ..one(keys.at("consumer/"))
    };
    [one(keys.tail.clone()), one(keys.at("head")), consumers]
}
