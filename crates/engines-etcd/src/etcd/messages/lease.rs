//! The leases of the cluster that queues use.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, clock};

use crate::etcd::leases::{Leases, parse_lease_id};

/// etcd's gRPC proxy passes renewals on only twice a second, and each claim needs a whole lease.
/// Behind it, the lease is longer by this time, during which claims need no further renewal.
const PROXY_SURPLUS: Duration = Duration::from_secs(2);

/// Covers all messages of a consumer.
pub(super) struct ConsumerLease {
    leases: Arc<Leases>,
    /// Includes the surplus.
    ttl: Duration,
    surplus: Duration,
    /// The ID, or zero before the first claim, and when the surplus is used up.
    current: Mutex<(i64, Duration)>,
}

impl ConsumerLease {
    pub(super) fn new(leases: Arc<Leases>, length: Duration, is_proxied: bool) -> Self {
        let surplus = if is_proxied { PROXY_SURPLUS } else { Duration::ZERO };
        Self { leases, ttl: length + surplus, surplus, current: Mutex::default() }
    }

    /// Returns the ID of the lease if it lasts its whole length from the start of this call.
    pub(super) async fn renew(&self) -> Result<Option<i64>, Error> {
        let (id, fresh_until) = *self.current.lock();
        let start = clock::now();
        if start < fresh_until {
            return Ok(Some(id));
        }
        if id == 0 || !self.leases.renew(id, self.ttl).await? {
            return Ok(None);
        }
        let mut current = self.current.lock();
        if current.0 == id {
            current.1 = start + self.surplus;
        }
        Ok(Some(id))
    }

    pub(super) async fn renew_or_replace(&self) -> Result<i64, Error> {
        if let Some(id) = self.renew().await? {
            return Ok(id);
        }
        let start = clock::now();
        let id = parse_lease_id(&self.leases.grant(self.ttl, 0).await?)?;
        *self.current.lock() = (id, start + self.surplus);
        Ok(id)
    }

    /// After a failure, the lease expires by itself.
    pub(super) async fn revoke(&self) {
        let (id, _) = std::mem::take(&mut *self.current.lock());
        if id != 0 {
            let _ = self.leases.revoke(id).await;
        }
    }
}

/// Ends the retention of finished messages. Those that finish at about the same time share one.
pub(super) struct RetentionLease {
    leases: Arc<Leases>,
    retention: Duration,
    /// The ID, and the time until which more keys can be attached to it.
    current: Mutex<Option<(i64, Duration)>>,
}

impl RetentionLease {
    pub(super) fn new(leases: Arc<Leases>, retention: Duration) -> Self {
        Self { leases, retention, current: Mutex::default() }
    }

    /// Returns a lease that lasts at least the retention.
    pub(super) async fn id(&self) -> Result<i64, Error> {
        let start = clock::now();
        let current = *self.current.lock();
        if let Some((id, _)) = current.filter(|(_, until)| start < *until) {
            return Ok(id);
        }
        let shortest = self.retention.clamp(Duration::from_secs(2), Duration::from_secs(10));
        let shared = (self.retention / 64).max(shortest);
        // The margin keeps a short retention from ending before the transaction arrives.
        let id = parse_lease_id(&self.leases.grant(self.retention + 2 * shared, 0).await?)?;
        *self.current.lock() = Some((id, start + shared));
        Ok(id)
    }

    /// Call it after a failed write, because the cluster may have lost the lease.
    pub(super) fn forget(&self) {
        *self.current.lock() = None;
    }
}
