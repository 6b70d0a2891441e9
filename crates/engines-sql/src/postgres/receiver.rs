//! Which connection of a pool receives its notifications.

use std::fmt;
use std::sync::Arc;

use althing_engine_api::sync::Mutex;
use tokio::sync::Notify;
use tokio_postgres::Notification;

type Dispatch = Arc<dyn Fn(&Notification) + Send + Sync>;

/// What the tasks that drive the sockets share with the listener.
#[derive(Default)]
pub(super) struct Receiver {
    session: Mutex<Option<u64>>,
    dispatch: Mutex<Option<Dispatch>>,
    lost: Notify,
}

impl Receiver {
    pub(super) fn session(&self) -> Option<u64> {
        *self.session.lock()
    }

    pub(super) fn set_session(&self, session: Option<u64>) {
        *self.session.lock() = session;
    }

    pub(super) fn set_dispatch(&self, dispatch: impl Fn(&Notification) + Send + Sync + 'static) {
        *self.dispatch.lock() = Some(Arc::new(dispatch));
    }

    /// Passes a notification on, unless another session has taken over.
    pub(super) fn deliver(&self, session: u64, notification: &Notification) {
        let dispatch = self.dispatch.lock().clone();
        if let Some(dispatch) = dispatch.filter(|_| self.session() == Some(session)) {
            dispatch(notification);
        }
    }

    /// Records that a connection no longer receives the notifications.
    pub(super) fn lose(&self, session: u64) {
        if self.session.lock().take_if(|own| *own == session).is_some() {
            self.lost.notify_one();
        }
    }

    /// Waits until no session listens.
    pub(super) async fn lost(&self) {
        while self.session().is_some() {
            self.lost.notified().await;
        }
    }
}

impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("session", &self.session).finish_non_exhaustive()
    }
}
