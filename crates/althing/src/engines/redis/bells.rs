//! Dispatches Redis pub/sub messages to waiting tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;

/// The listeners of each pub/sub channel.
///
/// This type is independent of connections. A listener is also woken if its connection is lost, or
/// if another task's `UNSUBSCRIBE` overtakes its subscription. It then subscribes again.
#[derive(Debug, Default)]
pub(super) struct Bells(Mutex<Channels>);

#[derive(Debug, Default)]
struct Channels {
    listeners: BTreeMap<String, Vec<Arc<Bell>>>,
    /// Channels that are still subscribed but have no listener.
    deserted: Vec<String>,
}

#[derive(Debug)]
struct Bell {
    /// Only messages with this prefix wake the listener.
    prefix: String,
    rung: Notify,
}

/// A task's registration for a set of channels. Dropping it unregisters.
#[derive(Debug)]
pub(super) struct Listener {
    bells: Arc<Bells>,
    channels: Vec<String>,
    bell: Arc<Bell>,
}

impl Bells {
    /// Registers a listener for messages that start with `prefix`.
    pub(super) fn listen(self: &Arc<Self>, channels: Vec<String>, prefix: &str) -> Listener {
        let bell = Arc::new(Bell { prefix: prefix.to_owned(), rung: Notify::new() });
        let mut all = self.lock();
        // Keep these channels subscribed: the `UNSUBSCRIBE` would wake the new listener.
        all.deserted.retain(|channel| !channels.contains(channel));
        for channel in &channels {
            all.listeners.entry(channel.clone()).or_default().push(bell.clone());
        }
        Listener { bells: self.clone(), channels, bell }
    }

    /// Takes the channels that have no listener, to unsubscribe from them.
    pub(super) fn take_leave(self: &Arc<Self>) -> Farewell {
        Farewell { bells: self.clone(), channels: std::mem::take(&mut self.lock().deserted) }
    }

    /// Wakes the listeners that a push message concerns.
    pub(super) fn hear(&self, push: &PushInfo) {
        let word = |position| match push.data.get(position) {
            Some(Value::BulkString(bytes)) => str::from_utf8(bytes).unwrap_or_default(),
            _ => "",
        };
        match push.kind {
            PushKind::Disconnection => self.ring_all(),
            PushKind::Message => self.ring(word(0), |bell| word(1).starts_with(&bell.prefix)),
            PushKind::Unsubscribe => self.ring(word(0), |_| true),
            _ => {}
        }
    }

    /// Wakes all listeners, because their connection is no longer usable.
    pub(super) fn ring_all(&self) {
        self.lock().listeners.values().flatten().for_each(|bell| bell.rung.notify_one());
    }

    fn ring(&self, channel: &str, is_meant: impl Fn(&Bell) -> bool) {
        let all = self.lock();
        let listeners = all.listeners.get(channel).into_iter().flatten();
        listeners.filter(|bell| is_meant(bell)).for_each(|bell| bell.rung.notify_one());
    }

    fn lock(&self) -> MutexGuard<'_, Channels> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Channels to unsubscribe from. If dropped before [`Self::confirm`], the channels are left for the
/// next attempt.
#[derive(Debug)]
pub(super) struct Farewell {
    bells: Arc<Bells>,
    channels: Vec<String>,
}

impl Farewell {
    pub(super) fn channels(&self) -> &[String] {
        &self.channels
    }

    /// Records that the server has confirmed the `UNSUBSCRIBE`.
    pub(super) fn said(mut self) {
        self.channels.clear();
    }
}

impl Drop for Farewell {
    fn drop(&mut self) {
        let mut all = self.bells.lock();
        let Channels { listeners, deserted } = &mut *all;
        deserted.extend(self.channels.drain(..).filter(|it| !listeners.contains_key(it)));
    }
}

impl Listener {
    pub(super) fn channels(&self) -> &[String] {
        &self.channels
    }

    /// Waits for a wakeup. Returns immediately if one has arrived since the last call.
    pub(super) async fn rung(&self) {
        self.bell.rung.notified().await;
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut all = self.bells.lock();
        for channel in self.channels.drain(..) {
            let Some(listeners) = all.listeners.get_mut(&channel) else { continue };
            listeners.retain(|bell| !Arc::ptr_eq(bell, &self.bell));
            if listeners.is_empty() {
                all.listeners.remove(&channel);
                all.deserted.push(channel);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn says(channel: &str, message: &str) -> PushInfo {
        let word = |word: &str| Value::BulkString(word.into());
        PushInfo { kind: PushKind::Message, data: vec![word(channel), word(message)] }
    }

    #[test]
    fn a_bell_rings_for_whom_it_concerns() {
        let bells = Arc::new(Bells::default());
        let one = bells.listen(vec!["a".into(), "b".into()], "");
        let other = bells.listen(vec!["b".into()], "x/");
        let rung = || (one.rung().now_or_never().is_some(), other.rung().now_or_never().is_some());
        bells.hear(&says("a", ""));
        assert_eq!(rung(), (true, false));
        bells.hear(&says("b", "y"));
        assert_eq!(rung(), (true, false));
        bells.hear(&says("b", "x/y"));
        assert_eq!(rung(), (true, true));
        assert_eq!(rung(), (false, false));
        bells.ring_all();
        assert_eq!(rung(), (true, true));
    }

    #[test]
    fn a_channel_is_deserted_when_its_last_listener_goes() {
        let bells = Arc::new(Bells::default());
        let (one, other) = (bells.listen(vec!["a".into()], ""), bells.listen(vec!["a".into()], ""));
        let deserted = || bells.take_leave().channels().to_vec();
        drop(one);
        assert!(deserted().is_empty());
        drop(other);
        // An unconfirmed unsubscribe returns its channels.
        assert_eq!((deserted(), deserted()), (vec!["a".into()], vec!["a".into()]));
        bells.take_leave().said();
        assert!(deserted().is_empty());
    }

    #[test]
    fn nobody_takes_leave_of_what_is_listened_to() {
        let bells = Arc::new(Bells::default());
        let listen = || bells.listen(vec!["a".into()], "");
        drop(listen());
        let listener = listen();
        assert!(bells.take_leave().channels().is_empty());
        drop(listener);
        let farewell = bells.take_leave();
        let _listener = listen();
        drop(farewell);
        assert!(bells.take_leave().channels().is_empty());
    }
}
