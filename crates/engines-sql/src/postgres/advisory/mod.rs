//! `mode=advisory`: locks and read-write locks as PostgreSQL session-level advisory locks.
//!
//! Advisory locks exist only in the server's memory, so no operation waits for the disk. The server
//! queues the waiters and hands the lock over. Semaphores, elections, groups, barriers and keys
//! still use tables.
//!
//! Each holder, and each waiter on the server, needs a session. Only one claim per process waits
//! on the server for a given lock; the others wait in a [local queue](wait_queue::LocalQueue). A
//! thousand local waiters therefore use one connection, and processes take turns. Read-write locks
//! bypass the local queue, so that readers can hold the lock together.
//!
//! A claim first tries the lock without waiting, unless the lock was recently contended. The
//! fencing token is drawn after the grant, so tokens increase in the order of holders. Until then
//! a *waiter ID* identifies the claim, which the [`poller`] assigns if the wait is long.
//!
//! # States of a claim
//!
//! [`state`] has the transitions, [`acquire`] and [`release`] do the I/O, and `model.rs` tests the
//! transitions in every interleaving.
//!
//! ```text
//!               new
//!  + Acquiring --|--------------------------------------------------+
//!  |             v         poller sees it                           |
//!  | LocalQueue <-> Response -------------> ServerQueue             |
//!  |                 ^    |                      |                  |
//!  |                 +----+----------------------+                  |
//!  |             busy (reuse session) or error (close session)      |
//!  |                                                                |
//!  | begin_release sets is_cancelled: no new request is sent, and   |
//!  | pg_cancel_backend is repeated until the acquisition ends       |
//!  +------+-----------------------+------------------------+--------+
//!         | granted               | fail                   |
//!         v                       v                        |
//!       Held                    Failed                     | abort: close the session
//!         |     begin_release     |                        | (also from Held and Failed)
//!         +-----> Releasing <-----+                        |
//!                     | session closed:   report the loss  |
//!                     | cancel in flight: close it         |
//!                     | otherwise:        unlock, reuse it |
//!                     v                                    |
//!                  Released <------------------------------+
//! ```
//!
//! A `Held` claim whose session has closed is *lost*.
//!
//! # Limits
//!
//! - A lock ends with its connection. If that breaks, the server frees the lock immediately, and
//!   the holder notices slightly later.
//! - The server closes a session that is idle for the lease duration. Each lease renewal therefore
//!   pings every session that holds a lock.
//! - Locks are identified by a 64-bit hash of their names.
//! - A waiter keeps a transaction open, which prevents VACUUM from removing newer dead rows.
//! - Clients that use the same names without `mode=advisory` get independent locks.

mod acquire;
mod claim;
mod key;
#[cfg(test)]
mod model;
mod poller;
mod registry;
mod release;
mod session;
mod state;
mod wait_queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{
    Claim, Durability, Engine, Entries, Entry, Guarantees, Kind, Lease, ListedKey, Member,
    Obstruction, Page, QueuePosition, Resource, Token, WaitQueues, Wakes, Write, Written,
};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::{BoxFuture, FutureExt as _, join, join_all, select_all};

use super::StoredFunctions;
use super::driver::Postgres;
use super::listener::POLL_INTERVAL_RANGE;
use crate::sql::{ChangeWaiter as _, Database, Polling, Pool, Row, lease_expired_error};
use acquire::{LockWait, request_lock};
use claim::LockClaim;
use key::Key;
use registry::{ClaimRegistry, Registration};
use session::{LockMode, SessionPool};
use wait_queue::QueuePermit;

/// Maximum lease duration, which is the largest `idle_session_timeout`.
const LEASE_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// The engine for `mode=advisory`. Delegates everything except locks to the table-based engine.
#[derive(Debug)]
pub(super) struct Advisory {
    rows: Database<StoredFunctions>,
    pool: Arc<Pool<Postgres>>,
    sessions: Arc<SessionPool>,
    claims: Arc<ClaimRegistry>,
    /// The expiry time of each lease, by the local clock.
    leases: Mutex<BTreeMap<Arc<str>, Duration>>,
    guarantees: Guarantees,
}

impl Advisory {
    /// Wraps the table-based engine.
    ///
    /// # Errors
    /// The server is behind a connection pooler.
    pub(super) fn new(rows: StoredFunctions) -> Result<Self, Error> {
        let guarantees = rows.guarantees.clone();
        if guarantees.wakes != Wakes::Told {
            let message = "`mode=advisory` does not work behind a connection pooler";
            let hint = "connect directly to PostgreSQL, or remove `mode=advisory` from the URL";
            return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
        }
        let lease = (guarantees.lease.0, LEASE_MAX);
        let durability = Durability::Process;
        let guarantees = Guarantees { durability, lease, ends_with_connection: true, ..guarantees };
        let pool = rows.pool.clone();
        let sessions = Arc::new(SessionPool::new(pool.clone(), rows.schema.clone()));
        let claims = Arc::default();
        let leases = Mutex::default();
        Ok(Self { rows: Database(rows), pool, sessions, claims, leases, guarantees })
    }

    fn is_lease_valid(&self, lease: &Lease) -> bool {
        self.leases.lock().get(&lease.id).is_some_and(|end| clock::now() < *end)
    }

    /// Takes the lock if it is free. This is the fast path.
    async fn try_lock(&self, claim: &Arc<LockClaim>) -> Result<Option<Token>, Error> {
        let guard = AbortOnDrop { engine: self, claim: Some(claim) };
        let token = request_lock(claim, &self.sessions, LockMode::Try).await?;
        guard.disarm();
        Ok(token)
    }

    /// Starts waiting for the lock. Returns when the acquisition ends or has a waiter ID.
    async fn start_waiting(&self, claim: &Arc<LockClaim>, permit: Option<QueuePermit>) {
        self.claims.ensure_poller(|| {
            let pool = self.pool.clone();
            let claims = Arc::downgrade(&self.claims);
            althing_spawn::task(poller::run(pool, self.rows.0.schema.clone(), claims))
                .abort_handle()
        });
        LockWait::new(claim, permit, &self.sessions).await;
    }

    /// Returns the queue position of a claim. An error aborts the claim, so that a retry starts
    /// from the beginning.
    async fn position_or_abort(
        &self,
        claim: &Arc<LockClaim>,
    ) -> Result<Option<QueuePosition>, Error> {
        claim.position().await.inspect_err(|_| self.abort(claim))
    }

    /// Lists the holders and then the waiters of a lock. The local queues of other processes are
    /// not visible.
    async fn read_members(&self, resource: &Resource) -> Result<Vec<Member>, Error> {
        let key = Key::new(self.rows.0.schema.prefix(), resource).text();
        let rows = self.rows.0.schema.call("sessions", vec![key.into()]).await?;
        let member = |row: &Row| {
            let payload = row.text(2)?.into_bytes();
            Ok(Member { token: row.token(0)?, is_shared: row.flag(1)?, payload, age: None })
        };
        let mut places = rows.iter().map(member).collect::<Result<Vec<_>, Error>>()?;
        places.extend(self.claims.local_queue_members(resource));
        Ok(places)
    }
}

/// Aborts a claim if its try-lock fails or is dropped, so that it leaves nothing behind.
struct AbortOnDrop<'a> {
    engine: &'a Advisory,
    claim: Option<&'a Arc<LockClaim>>,
}

impl AbortOnDrop<'_> {
    /// Keeps the claim.
    fn disarm(mut self) {
        self.claim = None;
    }
}

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        self.claim.iter().for_each(|claim| self.engine.abort(claim));
    }
}

/// Returns whether the resource is implemented as an advisory lock.
fn is_advisory(resource: &Resource) -> bool {
    matches!(resource.kind(), Kind::Lock | Kind::ReadWriteLock)
}

impl Engine for Advisory {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn obstruction(&self) -> BoxFuture<'_, Result<Option<Obstruction>, Error>> {
        self.rows.obstruction()
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        self.rows.queues()
    }

    fn breaks(&self) -> u64 {
        self.rows.breaks()
    }
}

#[async_trait]
#[prove_send_once]
impl WaitQueues for Advisory {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let sent = clock::now();
        let lease = self.rows.grant(ttl.min(LEASE_MAX)).await?;
        let mut leases = self.leases.lock();
        leases.retain(|_, end| sent < *end);
        leases.insert(lease.id.clone(), sent + lease.ttl);
        Ok(lease)
    }

    /// Also pings every session that holds a lock. A session that does not respond is closed, and
    /// only its lock is lost.
    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let sent = clock::now();
        self.sessions.prune();
        self.claims.prune();
        let claims = self.claims.claims_with_lease(lease);
        let held: Vec<_> =
            claims.iter().filter_map(|lock_claim| lock_claim.holding_session()).collect();
        let pings = join_all(held.iter().map(|session| session.ping()));
        let (renewed, _) = join(self.rows.renew(lease), pings).await;
        for session in held.iter().filter(|session| !self.sessions.is_on_primary(session)) {
            session.close();
        }
        if renewed? {
            self.leases.lock().insert(lease.id.clone(), sent + lease.ttl);
            return Ok(true);
        }
        self.leases.lock().remove(&lease.id);
        Ok(false)
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        self.rows.claims_of_lease(lease).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.leases.lock().remove(&lease.id);
        let claims = self.claims.claims_with_lease(lease);
        // Errors are ignored, because a failed release closes the session.
        join_all(claims.iter().map(|lock_claim| self.release(lock_claim))).await;
        self.rows.revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        if !is_advisory(&claim.line) {
            return self.rows.enter(claim).await;
        }
        let (lock_claim, registration) = self.claims.register(claim);
        if registration == Registration::Existing {
            return self.position_or_abort(&lock_claim).await;
        }
        // Checked after registering, so that a concurrent `revoke` finds the claim.
        if !self.is_lease_valid(&claim.lease) {
            self.finish_release(&lock_claim);
            return Err(lease_expired_error());
        }
        let mut permit = None;
        if registration == Registration::Uncontended || !claim.waits {
            // Taken first, so that this claim heads the local queue if the lock is busy.
            permit = lock_claim.local_queue().try_acquire();
            // Boxed to keep this future small for claims that skip the try.
            if let Some(token) = self.try_lock(&lock_claim).boxed().await? {
                return Ok(Some(QueuePosition { token, ahead: Vec::new() }));
            }
            if !claim.waits {
                self.finish_release(&lock_claim);
                return Ok(None);
            }
            self.claims.record_contention(&claim.line);
        }
        self.start_waiting(&lock_claim, permit).await;
        self.position_or_abort(&lock_claim).await
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move {
            if !is_advisory(&claim.line) {
                return self.rows.position(claim).await;
            }
            let lock_claim = self.claims.get(claim).filter(|lock_claim| !lock_claim.is_lost());
            let Some(lock_claim) = lock_claim.filter(|_| self.is_lease_valid(&claim.lease)) else {
                return Ok(None);
            };
            self.position_or_abort(&lock_claim).await
        })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        places: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if !is_advisory(resource) {
                return self.rows.wait_removed(resource, places).await;
            }
            let own = places
                .iter()
                .map(|member| Some((self.claims.find_by_id(resource, *member)?, *member)));
            let own: Option<Vec<_>> = own.collect();
            match own {
                Some(own) if own.is_empty() => {}
                Some(own) => {
                    let gone = own
                        .iter()
                        .map(|(lock_claim, member)| Box::pin(lock_claim.wait_until_gone(*member)));
                    select_all(gone).await;
                }
                None => {
                    let mut backoff = Polling::new(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1);
                    loop {
                        let members = self.read_members(resource).await?;
                        if !places.iter().all(|member| members.iter().any(|it| it.token == *member))
                        {
                            break;
                        }
                        backoff.wait(Duration::MAX).await;
                    }
                }
            }
            Ok(())
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        if !is_advisory(&claim.line) {
            return self.rows.leave(claim).await;
        }
        match self.claims.get(claim) {
            Some(lock_claim) => self.release(&lock_claim).await,
            None => Ok(false),
        }
    }

    fn ends_with_connection(&self, resource: &Resource) -> bool {
        is_advisory(resource)
    }

    fn is_gone(&self, claim: &Claim) -> bool {
        is_advisory(&claim.line)
            && self.claims.get(claim).is_none_or(|lock_claim| lock_claim.is_lost())
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            if !is_advisory(&claim.line) {
                return self.rows.set_payload(claim, payload).await;
            }
            let session = self.claims.get(claim).and_then(|lock_claim| lock_claim.session());
            let Some(session) = session.filter(|session| !session.is_closed()) else {
                return Ok(false);
            };
            match session.set_payload(payload) {
                Some(update) => update.await.map(|()| true),
                None => Ok(true),
            }
        })
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move {
            if is_advisory(resource) {
                self.read_members(resource).await
            } else {
                self.rows.members(resource).await
            }
        })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        if !is_advisory(resource) {
            return self.rows.changed(resource, known).await;
        }
        let mut backoff = Polling::new(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1);
        while Member::are_as_known(&self.read_members(resource).await?, known) {
            backoff.wait(Duration::MAX).await;
        }
        Ok(())
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move {
            let message = "cannot list advisory locks: PostgreSQL stores only a hash of each name";
            let hint = "query a lock by its name, or remove `mode=advisory` from the URL";
            Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint))
        })
    }
}

#[async_trait]
#[prove_send_once]
impl Entries for Advisory {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.rows.read(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.rows.list(prefix).await
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        self.rows.list_keys(page).await
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        self.rows.write(write).await
    }

    async fn read_each(&self, keys: &[String]) -> Vec<Result<Option<Entry>, Error>> {
        self.rows.read_each(keys).await
    }

    async fn write_each(&self, writes: &[Write]) -> Vec<Result<Written, Error>> {
        self.rows.write_each(writes).await
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.rows.wait_changed(prefix, known)
    }
}
