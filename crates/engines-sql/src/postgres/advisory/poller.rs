//! Polls `pg_locks` to confirm which claims are waiting, and gives them waiter IDs.
//!
//! PostgreSQL sends nothing while a lock request waits. Without polling, a busy lock would look
//! the same as an unreachable server.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::support::logging;
use althing_engine_api::{Error, clock};
use tokio::time::sleep;

use super::super::driver::Postgres;
use super::super::schema::Schema;
use super::claim::LockClaim;
use super::registry::ClaimRegistry;
use crate::sql::{Pool, REQUEST_TIMEOUT};

/// Minimum polling interval, and minimum wait before a claim is polled. Most claims get the lock
/// sooner, and each poll briefly blocks all lock operations of the server.
///
/// All claims share one timer, because a short timer per claim would wake another thread each time.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Maximum polling interval.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The interval as a multiple of the last poll's duration, which limits the load on the server.
const INTERVAL_FACTOR: u32 = 50;

/// Polls for all claims with one query per round. Exits when no claim is acquiring.
pub(super) async fn run(
    pool: Arc<Pool<Postgres>>,
    schema: Arc<Schema>,
    registry: Weak<ClaimRegistry>,
) {
    let mut interval = INTERVAL_MIN;
    loop {
        sleep(interval).await;
        let Some(registry) = registry.upgrade() else { return };
        let Some(mut claims) = registry.claims_to_poll() else { return };
        claims.retain(|it| it.unconfirmed_for().unwrap_or_else(|| it.age()) > INTERVAL_MIN);
        if claims.is_empty() {
            continue;
        }
        let sent = clock::now();
        match confirm_waiters(&schema, &claims).await {
            Ok(()) => claims.iter().for_each(|claim| close_if_stalled(claim)),
            Err(error) => logging::debug!(%error, "cannot query the waiters of advisory locks"),
        }
        let latency = clock::since(sent);
        interval = (latency * INTERVAL_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX);
        // Claims in the local queue count as waiting unless the request ahead is overdue.
        for group in claims.chunk_by(|one, other| one.resource() == other.resource()) {
            if !registry.has_unconfirmed_request(group[0].resource(), INTERVAL_MIN + latency) {
                for claim in group.iter().filter(|claim| claim.state().is_in_local_queue()) {
                    let id = claim.local_queue().next_waiter_id();
                    claim.update_and_wake_caller(|state| state.set_waiter_id(Ok(id)));
                }
            }
        }
        claims.retain(|it| it.age() > REQUEST_TIMEOUT && it.state().waiter_id().is_none());
        for claim in claims {
            claim.update_and_wake_caller(|state| state.set_waiter_id(Err(pool.timeout_error())));
        }
    }
}

/// Gives a waiter ID to each claim whose session the server lists as waiting.
async fn confirm_waiters(schema: &Schema, claims: &[Arc<LockClaim>]) -> Result<(), Error> {
    let sessions = claims.iter().filter_map(|claim| Some((claim.session()?, claim)));
    let by_pid: BTreeMap<_, _> = sessions.map(|it| (it.0.backend_pid(), it)).collect();
    if by_pid.is_empty() {
        return Ok(());
    }
    let pids: Vec<_> = by_pid.keys().map(ToString::to_string).collect();
    for row in schema.call("waits", vec![pids.join(",").into()]).await? {
        if let Some((session, claim)) = by_pid.get(&row.number(0)?) {
            let id = row.token(1)?;
            claim.update_and_wake_caller(|state| {
                state.confirm_waiting(|it| Arc::ptr_eq(it, session), id)
            });
        }
    }
    Ok(())
}

/// Closes the session of a request that a reachable server has not seen within the timeout.
fn close_if_stalled(claim: &LockClaim) {
    // The state stays locked, so that a concurrent grant cannot be closed.
    let state = claim.state();
    if state.unconfirmed_since().map(clock::since) > Some(REQUEST_TIMEOUT) {
        state.session().iter().for_each(|session| session.close());
    }
}
