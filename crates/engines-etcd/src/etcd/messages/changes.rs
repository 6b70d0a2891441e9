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
    /// With whether it is that of a group with a limit.
    watch: Mutex<Option<(Subscription, bool)>>,
    /// The revision up to which the last claim has seen the group.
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

    /// Waits for a change since the last claim, but no longer than `poll`. Under a limit of
    /// running messages, each outcome is one.
    pub(super) async fn wait(&self, group: &Group, poll: Duration, has_limit: bool) {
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
