//! Leases on ZooKeeper. Each lease is a separate session, because ephemeral nodes belong to
//! sessions.
//!
//! The ZooKeeper client keeps its session alive for as long as it exists and reaches the servers.
//! This module therefore closes a session whose lease is not renewed, to match the other engines.
//!
//! A renewal is a `sync`, which reaches the leader through the connected server. The leader times a
//! session from the last client activity reported to it, which is slightly earlier. Clients ping at
//! least every fifth of the session timeout, and servers report every half tick, a quarter of the
//! minimum session timeout. The lease is shorter than its session by these two amounts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use zookeeper_client::{Client, Error as Refusal, StateWatcher};

use super::ensemble::{Ensemble, TIMEOUT, in_time, judge};
use super::nodes::Seat;
use crate::clock;
use crate::engine::{Claim, ClaimId, Lease, Token};
use crate::engines::runtime_probe::RuntimeProbe;
use crate::{Error, ErrorKind};

/// The leases of this client that are not known to have ended.
#[derive(Debug)]
pub(super) struct Leases {
    tenures: Arc<Mutex<Tenures>>,
    /// State watchers of the sessions that are closing.
    ending: Mutex<BTreeMap<Arc<str>, StateWatcher>>,
    /// The minimum session timeout that the servers grant.
    shortest: Duration,
}

type Tenures = BTreeMap<Arc<str>, Arc<Tenure>>;

/// The ZooKeeper session of one lease, with its claims.
#[derive(Debug)]
pub(super) struct Tenure {
    pub(super) client: Arc<Client>,
    pub(super) runtime_probe: RuntimeProbe,
    /// The local time at which the session is closed unless it is renewed.
    ends_at: Mutex<Duration>,
    /// Every claim that may have a node, with the node if it is known. Only this client creates or
    /// looks up these claims.
    claims: Mutex<BTreeMap<ClaimId, Held>>,
}

/// The client's knowledge of one claim's node.
#[derive(Clone, Debug, Default)]
pub(super) struct Held {
    pub(super) node: Option<(Seat, Token)>,
    /// Whether a delete request was sent and its outcome is unknown.
    pub(super) is_leaving: bool,
}

impl Leases {
    pub(super) fn new(shortest: Duration) -> Self {
        Self { tenures: Arc::default(), ending: Mutex::default(), shortest }
    }

    /// Returns the longest lease that a session with this timeout guarantees.
    pub(super) fn within(&self, session: Duration) -> Duration {
        (session * 4 / 5).saturating_sub(self.shortest / 4)
    }

    /// Opens a session that is long enough for `ttl`, if the servers allow that.
    pub(super) async fn grant(&self, ensemble: &Ensemble, ttl: Duration) -> Result<Lease, Error> {
        // The cap prevents overflow. The servers limit the timeout further.
        let ttl = ttl.min(Duration::from_secs(1_000_000));
        let sent = clock::now();
        let client = ensemble.begin((ttl + self.shortest / 4) * 5 / 4).await.map_err(judge)?;
        let client = Arc::new(client);
        ensemble.adopt(&client);
        let session = client.session_timeout();
        let lease = Lease { id: client.session_id().to_string().into(), ttl: self.within(session) };
        let tenure = Arc::new(Tenure {
            client,
            runtime_probe: RuntimeProbe::here(),
            ends_at: Mutex::new(sent + session),
            claims: Mutex::default(),
        });
        let tenures = Arc::downgrade(&self.tenures);
        tokio::spawn(end_in_time(tenures, lease.id.clone(), Arc::downgrade(&tenure)));
        self.tenures().insert(lease.id.clone(), tenure);
        Ok(lease)
    }

    /// Confirms with the leader that the session is alive, and extends the lease.
    pub(super) async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let Ok(tenure) = self.of(lease) else { return Ok(false) };
        let sent = clock::now();
        match in_time(tenure.client.sync("/")).await {
            Ok(()) => {
                let mut ends_at = lock(&tenure.ends_at);
                *ends_at = (*ends_at).max(sent + tenure.client.session_timeout());
                Ok(true)
            }
            Err(refusal) => match judge(refusal) {
                error if error.is_lost() => Ok(false),
                error => Err(error),
            },
        }
    }

    /// Closes the session and waits for confirmation. A repeated call continues to wait.
    pub(super) async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        let tenure = self.tenures().remove(&lease.id);
        let mut state = {
            let mut ending = lock(&self.ending);
            ending.retain(|_, state| !state.peek_state().is_terminated());
            if let Some(tenure) = &tenure {
                ending.insert(lease.id.clone(), tenure.client.state_watcher());
            }
            let Some(state) = ending.get(&lease.id) else { return Ok(()) };
            state.clone()
        };
        // The client closes the session when its last handle is dropped.
        drop(tenure);
        let ended = async {
            while !state.peek_state().is_terminated() && !state.changed().await.is_terminated() {}
        };
        tokio::time::timeout(TIMEOUT, ended).await.map_err(|_| judge(Refusal::Timeout))
    }

    /// Returns the session of a lease, or [`ErrorKind::Lost`].
    pub(super) fn of(&self, lease: &Lease) -> Result<Arc<Tenure>, Error> {
        let ended = || Error::new(ErrorKind::Lost, "the lease has expired");
        self.tenures().get(&lease.id).cloned().ok_or_else(ended)
    }

    fn tenures(&self) -> MutexGuard<'_, Tenures> {
        lock(&self.tenures)
    }
}

impl Tenure {
    /// Returns the state of a claim, or `None` if it was never entered or has left.
    pub(super) fn held(&self, claim: &Claim) -> Option<Held> {
        lock(&self.claims).get(&claim.id).cloned()
    }

    pub(super) fn note(&self, claim: &Claim, held: Held) {
        lock(&self.claims).insert(claim.id, held);
    }

    pub(super) fn forget(&self, claim: &Claim) {
        lock(&self.claims).remove(&claim.id);
    }
}

/// Closes a session once its lease is no longer renewed. The client would otherwise keep it alive.
async fn end_in_time(tenures: Weak<Mutex<Tenures>>, id: Arc<str>, tenure: Weak<Tenure>) {
    while let Some(ends_at) = tenure.upgrade().map(|tenure| *lock(&tenure.ends_at)) {
        if clock::now() < ends_at {
            clock::wait_until(ends_at).await;
            continue;
        }
        if let Some(tenures) = tenures.upgrade() {
            lock(&tenures).remove(&id);
        }
        return;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
