//! Owner names, and reentrant acquisition by the same owner.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use althing_engine_api::engine::{Access, Resource};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use tokio::sync::Mutex as AsyncMutex;

use super::guard::{Guard, HeldClaim};
use crate::last_error::LastError;

/// Returns the default owner name, `HOSTNAME:PID`.
pub(crate) fn default_name() -> Arc<[u8]> {
    let machine = rustix::system::uname();
    let name = format!("{}:{}", machine.nodename().to_string_lossy(), std::process::id());
    name.into_bytes().into()
}

/// The held claims of named owners, by resource and owner name.
#[derive(Debug, Default)]
pub(crate) struct ClaimsByOwner(Mutex<BTreeMap<(Resource, String), Arc<OwnerSlot>>>);

/// One owner's claim on one resource. The mutex serializes the owner's concurrent requests.
#[derive(Debug, Default)]
pub(crate) struct OwnerSlot(AsyncMutex<Weak<HeldClaim>>);

impl ClaimsByOwner {
    pub(crate) fn slot(&self, resource: &Resource, owner: &str) -> Arc<OwnerSlot> {
        let mut owners = self.0.lock();
        owners.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.is_held());
        owners.entry((resource.clone(), owner.to_owned())).or_default().clone()
    }
}

impl OwnerSlot {
    fn is_held(&self) -> bool {
        self.0.try_lock().map_or(true, |held| held.strong_count() > 0)
    }

    /// Returns the owner's existing guard, or else awaits `acquire`. Waits for a concurrent request
    /// of the same owner first, or returns `None` if `waits` is false.
    ///
    /// # Errors
    /// The owner holds a read lock and requests the write lock, which would deadlock.
    pub(crate) async fn share_or_acquire(
        &self,
        wanted: Access,
        waits: bool,
        last_error: &LastError,
        acquire: impl Future<Output = Result<Guard, Error>>,
    ) -> Option<Result<Guard, Error>> {
        let mut held = match self.0.try_lock() {
            Ok(held) => held,
            Err(_) if waits => {
                last_error.record_busy();
                self.0.lock().await
            }
            Err(_) => return None,
        };

        if let Some(guard) = held.upgrade().map(Guard::from)
            && guard.check().is_ok()
        {
            let held = guard.active_claim().claim();
            return Some(if held.access.covers(wanted) {
                Ok(guard)
            } else {
                let message =
                    format!("this owner holds {} for reading and cannot upgrade it", held.line);
                let hint = "release it first, or acquire it as another owner";
                Err(Error::new(ErrorKind::Input, message).with_hint(hint))
            });
        }

        let result = acquire.await;
        if let Ok(guard) = &result {
            *held = Arc::downgrade(guard.held_claim());
        }
        Some(result)
    }
}
