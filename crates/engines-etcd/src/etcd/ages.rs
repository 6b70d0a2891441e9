//! When waiters have joined. The cluster records no times, and other clients read a member's value.
//!
//! A long waiter writes `TOKEN MILLISECONDS` to `\u{1}since/LEASE-KIND-CLAIM`. The key ends with
//! the lease, and a later claim with the same ID replaces it.

use std::time::{Duration, SystemTime};

use althing_engine_api::Error;
use althing_engine_api::engine::{Member, Token};
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_client::Retry;

use super::Etcd;
use super::errors::none_if_denied;
use super::store::{get_key, put};

/// The number of members whose ages one transaction reads.
const MEMBERS_MAX: usize = 100;

impl Etcd {
    pub(super) async fn write_age(
        &self,
        key: &str,
        lease: i64,
        token: Token,
        age: Duration,
    ) -> Result<(), Error> {
        let value = format!("{token} {}", now().saturating_sub(age).as_millis());
        let write = put(&self.age_key(key), value.as_bytes(), lease);
        self.store.transact(Retry::Safe, None, vec![write], Vec::new()).await.map(drop)
    }

    /// Sets the ages of the first `members`, which have these `keys`.
    pub(super) async fn read_ages(
        &self,
        members: &mut [Member],
        keys: &[String],
    ) -> Result<(), Error> {
        let reads = keys.iter().take(MEMBERS_MAX).map(|key| get_key(&self.age_key(key)));
        let reads = reads.map(Operation::RequestRange).collect();
        let found =
            none_if_denied(self.store.transact(Retry::Safe, None, reads, Vec::new()).await)?;
        for (member, range) in members.iter_mut().zip(found.iter().flat_map(|it| &it.ranges)) {
            member.age = range.kvs.first().and_then(|pair| {
                let time = str::from_utf8(&pair.value)
                    .ok()?
                    .strip_prefix(&format!("{} ", member.token))?;
                Some(now().saturating_sub(Duration::from_millis(time.parse().ok()?)))
            });
        }
        Ok(())
    }

    /// Without the dots, no client takes it for a member.
    fn age_key(&self, member: &str) -> String {
        let name = member.rsplit('/').next().unwrap_or_default().replace('.', "-");
        format!("{}\u{1}since/{name}", self.prefix)
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
