//! Owner names, and reentrant acquisition by the same owner.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

use tokio::sync::Mutex as AsyncMutex;

use crate::engine::{Access, Resource};
use crate::guard::{Guard, Holding};
use crate::last_error::LastError;
use crate::{Error, ErrorKind};

/// Returns the default owner name, `HOSTNAME:PID`.
pub(crate) fn this_process() -> Arc<[u8]> {
    static NAME: LazyLock<Arc<[u8]>> = LazyLock::new(|| {
        let machine = rustix::system::uname();
        let name = format!("{}:{}", machine.nodename().to_string_lossy(), std::process::id());
        name.into_bytes().into()
    });
    NAME.clone()
}

/// The held claims of named owners, by resource and owner name.
#[derive(Debug, Default)]
pub(crate) struct Owners(Mutex<BTreeMap<(Resource, String), Arc<Owned>>>);

/// One owner's claim on one resource. The mutex serializes the owner's concurrent requests.
#[derive(Debug, Default)]
pub(crate) struct Owned(AsyncMutex<Weak<Holding>>);

impl Owners {
    pub(crate) fn of(&self, line: &Resource, owner: &str) -> Arc<Owned> {
        let mut owners = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        owners.retain(|_, owned| Arc::strong_count(owned) > 1 || owned.is_held());
        owners.entry((line.clone(), owner.to_owned())).or_default().clone()
    }
}

impl Owned {
    fn is_held(&self) -> bool {
        self.0.try_lock().map_or(true, |held| held.strong_count() > 0)
    }

    /// Returns the owner's existing guard, or else awaits `acquire`. Waits for a concurrent request
    /// of the same owner first, or returns `None` if `waits` is false.
    ///
    /// # Errors
    /// The owner holds a read lock and requests the write lock, which would deadlock.
    pub(crate) async fn or_acquire(
        &self,
        wanted: Access,
        waits: bool,
        trouble: &LastError,
        acquire: impl Future<Output = Result<Guard, Error>>,
    ) -> Option<Result<Guard, Error>> {
        let mut held = match self.0.try_lock() {
            Ok(held) => held,
            Err(_) if waits => {
                trouble.note_busy();
                self.0.lock().await
            }
            Err(_) => return None,
        };
        if let Some(guard) = held.upgrade().map(Guard::from)
            && guard.check().is_ok()
        {
            let held = guard.presence().claim();
            return Some(if held.access.covers(wanted) {
                Ok(guard)
            } else {
                let message =
                    format!("this owner holds {} for reading and cannot upgrade it", held.line);
                let hint = "release it first, or acquire it as another owner";
                Err(Error::new(ErrorKind::Input, message).with_hint(hint))
            });
        }
        let got = acquire.await;
        if let Ok(guard) = &got {
            *held = Arc::downgrade(guard.holding());
        }
        Some(got)
    }
}
