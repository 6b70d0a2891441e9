//! Keeps one payload listed in a group.

use std::time::Duration;

use althing_client::{Group, Guard};
use althing_engine_api::Error;

use super::Share;

/// How long a dead peer stays listed.
const LEASE: Duration = Duration::from_secs(10);

/// Dropping it leaves the group.
pub(super) struct GroupMembership {
    group: Group,
    lease: Duration,
    listed: Option<(Guard, String)>,
}

impl GroupMembership {
    pub(super) fn new(share: &Share, group: Group) -> Self {
        let (shortest, longest) = share.client.guarantees().lease;
        Self { group, lease: LEASE.clamp(shortest, longest), listed: None }
    }

    /// Asks the engine only if the payload is new or the lease is lost. `None` leaves the group.
    pub(super) async fn set_payload(&mut self, payload: Option<String>) -> Result<(), Error> {
        match (payload, &mut self.listed) {
            (None, _) => self.listed = None,
            (Some(payload), Some((guard, listed))) if guard.check().is_ok() => {
                if payload != *listed {
                    guard.set_payload(payload.clone()).await?;
                    *listed = payload;
                }
            }
            (Some(payload), _) => {
                self.listed = Some((self.group.join(&payload).lease(self.lease).await?, payload));
            }
        }
        Ok(())
    }
}
