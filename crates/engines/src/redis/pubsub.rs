//! Dispatches Redis pub/sub messages to waiting tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_engine_api::sync::{Mutex, MutexGuard};
use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;

/// The listeners of each pub/sub channel.
///
/// This type is independent of connections. A listener is also woken if its connection is lost, or
/// if another task's `UNSUBSCRIBE` overtakes its subscription. It then subscribes again.
#[derive(Debug, Default)]
pub(super) struct PubSub(Mutex<Channels>);

#[derive(Debug, Default)]
struct Channels {
    listeners: BTreeMap<String, Vec<Arc<Wakeup>>>,
    /// Channels that are still subscribed but have no listener.
    unused: Vec<String>,
}

#[derive(Debug)]
struct Wakeup {
    /// Only messages with this prefix wake the listener.
    prefix: String,
    notify: Notify,
}

/// A task's registration for a set of channels. Dropping it unregisters.
#[derive(Debug)]
pub(super) struct Listener {
    pubsub: Arc<PubSub>,
    channels: Vec<String>,
    wakeup: Arc<Wakeup>,
}

impl PubSub {
    /// Registers a listener for messages that start with `prefix`.
    pub(super) fn register_listener(
        self: &Arc<Self>,
        channels: Vec<String>,
        prefix: &str,
    ) -> Listener {
        let wakeup = Arc::new(Wakeup { prefix: prefix.to_owned(), notify: Notify::new() });
        let mut all = self.lock();
        // Keep these channels subscribed: the `UNSUBSCRIBE` would wake the new listener.
        all.unused.retain(|channel| !channels.contains(channel));
        for channel in &channels {
            all.listeners.entry(channel.clone()).or_default().push(wakeup.clone());
        }
        Listener { pubsub: self.clone(), channels, wakeup }
    }

    /// Takes the channels that have no listener, to unsubscribe from them.
    pub(super) fn take_unused(self: &Arc<Self>) -> PendingUnsubscribe {
        PendingUnsubscribe {
            pubsub: self.clone(),
            channels: std::mem::take(&mut self.lock().unused),
        }
    }

    /// Wakes the listeners that a push message concerns.
    pub(super) fn dispatch(&self, push: &PushInfo) {
        let field = |position| match push.data.get(position) {
            Some(Value::BulkString(bytes)) => str::from_utf8(bytes).unwrap_or_default(),
            _ => "",
        };
        match push.kind {
            PushKind::Disconnection => self.wake_all(),
            PushKind::Message => self.wake(field(0), |wakeup| field(1).starts_with(&wakeup.prefix)),
            PushKind::Unsubscribe => self.wake(field(0), |_| true),
            _ => {}
        }
    }

    /// Wakes all listeners, because their connection is no longer usable.
    pub(super) fn wake_all(&self) {
        self.lock().listeners.values().flatten().for_each(|wakeup| wakeup.notify.notify_one());
    }

    fn wake(&self, channel: &str, matches: impl Fn(&Wakeup) -> bool) {
        let all = self.lock();
        let listeners = all.listeners.get(channel).into_iter().flatten();
        listeners.filter(|wakeup| matches(wakeup)).for_each(|wakeup| wakeup.notify.notify_one());
    }

    fn lock(&self) -> MutexGuard<'_, Channels> {
        self.0.lock()
    }
}

/// Channels to unsubscribe from. If dropped before [`Self::confirm`], the channels are left for the
/// next attempt.
#[derive(Debug)]
pub(super) struct PendingUnsubscribe {
    pubsub: Arc<PubSub>,
    channels: Vec<String>,
}

impl PendingUnsubscribe {
    pub(super) fn channels(&self) -> &[String] {
        &self.channels
    }

    /// Records that the server has confirmed the `UNSUBSCRIBE`.
    pub(super) fn confirm(mut self) {
        self.channels.clear();
    }
}

impl Drop for PendingUnsubscribe {
    fn drop(&mut self) {
        let mut all = self.pubsub.lock();
        let Channels { listeners, unused } = &mut *all;
        unused.extend(self.channels.drain(..).filter(|it| !listeners.contains_key(it)));
    }
}

impl Listener {
    pub(super) fn channels(&self) -> &[String] {
        &self.channels
    }

    /// Waits for a wakeup. Returns immediately if one has arrived since the last call.
    pub(super) async fn notified(&self) {
        self.wakeup.notify.notified().await;
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut all = self.pubsub.lock();
        for channel in self.channels.drain(..) {
            let Some(listeners) = all.listeners.get_mut(&channel) else { continue };
            listeners.retain(|wakeup| !Arc::ptr_eq(wakeup, &self.wakeup));
            if listeners.is_empty() {
                all.listeners.remove(&channel);
                all.unused.push(channel);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn message(channel: &str, message: &str) -> PushInfo {
        let field = |field: &str| Value::BulkString(field.into());
        PushInfo { kind: PushKind::Message, data: vec![field(channel), field(message)] }
    }

    #[test]
    fn a_message_wakes_only_matching_listeners() {
        let pubsub = Arc::new(PubSub::default());
        let one = pubsub.register_listener(vec!["a".into(), "b".into()], "");
        let other = pubsub.register_listener(vec!["b".into()], "x/");
        let notified =
            || (one.notified().now_or_never().is_some(), other.notified().now_or_never().is_some());
        pubsub.dispatch(&message("a", ""));
        assert_eq!(notified(), (true, false));
        pubsub.dispatch(&message("b", "y"));
        assert_eq!(notified(), (true, false));
        pubsub.dispatch(&message("b", "x/y"));
        assert_eq!(notified(), (true, true));
        assert_eq!(notified(), (false, false));
        pubsub.wake_all();
        assert_eq!(notified(), (true, true));
    }

    #[test]
    fn a_channel_is_unused_after_its_last_listener_is_dropped() {
        let pubsub = Arc::new(PubSub::default());
        let one = pubsub.register_listener(vec!["a".into()], "");
        let other = pubsub.register_listener(vec!["a".into()], "");
        let unused = || pubsub.take_unused().channels().to_vec();
        drop(one);
        assert!(unused().is_empty());
        drop(other);
        // An unconfirmed unsubscribe returns its channels.
        assert_eq!((unused(), unused()), (vec!["a".into()], vec!["a".into()]));
        pubsub.take_unused().confirm();
        assert!(unused().is_empty());
    }

    #[test]
    fn a_channel_with_a_listener_stays_subscribed() {
        let pubsub = Arc::new(PubSub::default());
        let listen = || pubsub.register_listener(vec!["a".into()], "");
        drop(listen());
        let listener = listen();
        assert!(pubsub.take_unused().channels().is_empty());
        drop(listener);
        let unsubscribe = pubsub.take_unused();
        let _listener = listen();
        drop(unsubscribe);
        assert!(pubsub.take_unused().channels().is_empty());
    }
}
