//! Who holds something, and what the same owner holds twice.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

use tokio::sync::Mutex as AsyncMutex;

use crate::engine::{Access, Resource};
use crate::guard::{Guard, Holding};
use crate::presence::LastError;
use crate::{Error, ErrorKind};

/// What a holder is called that did not say: its machine and its process.
pub(crate) fn this_process() -> Arc<[u8]> {
    static NAME: LazyLock<Arc<[u8]>> = LazyLock::new(|| {
        let machine = rustix::system::uname();
        let name = format!("{}:{}", machine.nodename().to_string_lossy(), std::process::id());
        name.into_bytes().into()
    });
    NAME.clone()
}

/// What those owners hold who have a name.
#[derive(Debug, Default)]
pub(crate) struct Owners(Mutex<BTreeMap<(Resource, String), Arc<Owned>>>);

/// What one owner holds of one line. Who asks while another asks waits for that one's answer.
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

    /// What is held already, or else what `acquire` gets. Where the same owner asks already, the
    /// answer is waited for; `None` for who does not want to wait.
    ///
    /// # Errors
    /// What is held allows less than what is wanted: a reader cannot wait for itself to write.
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
