//! Leases, which are those of etcd.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing_etcd_api::etcdserverpb::lease_client::LeaseClient;
use althing_etcd_api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use althing_etcd_client::{Client, Retry, keep_alive};

use super::connection::Connection;
use crate::engine::Lease;
use crate::{Error, ErrorKind};

/// The longest lease, in seconds, as etcd has it.
pub(super) const SECONDS_MAX: u64 = 9_000_000_000;

/// Begins, renews and ends leases.
#[derive(Debug)]
pub(super) struct Leases {
    calls: Connection,
    /// One that begins with each member. A renewal must get through while a member hangs, and
    /// beside answers that fill a connection, so that it has connections of its own; and one that
    /// is asked for while another waits for its answer is sent to another member.
    renewals: Vec<Connection>,
    waiting: AtomicUsize,
    /// The link that answered last.
    good: AtomicUsize,
}

impl Leases {
    pub(super) fn new(client: &Client) -> Self {
        let starting_at = |first| Connection::new(client, first);
        Self {
            calls: starting_at(0),
            renewals: (0..client.endpoints().len()).map(starting_at).collect(),
            waiting: AtomicUsize::new(0),
            good: AtomicUsize::new(0),
        }
    }

    /// Begins a lease, as [`grant`] does.
    pub(super) async fn grant(&self, ttl: Duration, id: i64) -> Result<Lease, Error> {
        grant(&self.calls, ttl, id).await
    }

    /// Gives a lease its whole time again; `false` where it has ended.
    pub(super) async fn renew(&self, id: i64) -> Result<bool, Error> {
        let waiting = Waiting::begin(&self.waiting);
        let position = (self.good.load(Ordering::Relaxed) + waiting.before) % self.renewals.len();
        let send = |channel| keep_alive(channel, id);
        let renewed = self.renewals[position].call(Retry::Safe, send).await;
        match renewed {
            Ok(answer) => {
                self.good.store(position, Ordering::Relaxed);
                Ok(answer.ttl > 0)
            }
            Err(error) if error.is_lost() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Ends a lease, with the keys that hang on it.
    pub(super) async fn revoke(&self, id: i64) -> Result<(), Error> {
        let request = LeaseRevokeRequest { id };
        let send = async |channel| LeaseClient::new(channel).lease_revoke(request).await;
        match self.calls.call(Retry::Safe, send).await {
            Err(error) if !error.is_lost() => Err(error),
            _ => Ok(()),
        }
    }
}

/// A renewal that waits for its answer, until it is dropped.
struct Waiting<'a> {
    count: &'a AtomicUsize,
    /// How many did before it.
    before: usize,
}

impl<'a> Waiting<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        Self { count, before: count.fetch_add(1, Ordering::Relaxed) }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Begins a lease of whole seconds, with this number, or any where that is zero.
pub(super) async fn grant(calls: &Connection, ttl: Duration, id: i64) -> Result<Lease, Error> {
    let seconds = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0));
    let seconds = i64::try_from(seconds.clamp(1, SECONDS_MAX)).unwrap_or(i64::MAX);
    let request = LeaseGrantRequest { ttl: seconds, id };
    // One of which nobody heard ends by itself.
    let retry = if id == 0 { Retry::Safe } else { Retry::Never };
    let send = async |channel| LeaseClient::new(channel).lease_grant(request).await;
    let granted = calls.call(retry, send).await?;
    let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
    Ok(Lease { id: format!("{:x}", granted.id).into(), ttl })
}

/// The number of a lease, which etcd's tools show in the same way.
pub(super) fn number(lease: &Lease) -> Result<i64, Error> {
    let wrong = |_| Error::new(ErrorKind::Input, format!("`{}` is no lease of etcd", lease.id));
    i64::from_str_radix(&lease.id, 16).map_err(wrong)
}
