//! Leases: each is a session of its own, since a node can hang on nothing else.
//!
//! ZooKeeper's client keeps a session alive for as long as it exists, and no longer than the
//! servers hear of it. So a lease ends here too where nobody renews it, as on every other engine.
//!
//! A renewal asks the leader, through the server that we are connected to. The leader counts a
//! session from the last time at which it was told of a word of ours, which is a little earlier:
//! clients speak at least every fifth of the session's length, and servers tell the leader every
//! half tick, of which the shortest session has two. A lease is said to be so much shorter than its
//! session.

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

/// The leases that we have begun and that have not ended yet, as far as we know.
#[derive(Debug)]
pub(super) struct Leases {
    tenures: Arc<Mutex<Tenures>>,
    /// How those fare that were told to end.
    ending: Mutex<BTreeMap<Arc<str>, StateWatcher>>,
    /// The shortest session that the servers grant.
    shortest: Duration,
}

type Tenures = BTreeMap<Arc<str>, Arc<Tenure>>;

/// One session, and what hangs on it.
#[derive(Debug)]
pub(super) struct Tenure {
    pub(super) client: Arc<Client>,
    pub(super) runtime_probe: RuntimeProbe,
    /// Until when it was renewed, by our clock.
    ends_at: Mutex<Duration>,
    /// Every claim that may have a node, with that node where it is known. Nobody else can make or
    /// find one of this client's.
    claims: Mutex<BTreeMap<ClaimId, Held>>,
}

/// What is known of a claim's node.
#[derive(Clone, Debug, Default)]
pub(super) struct Held {
    pub(super) node: Option<(Seat, Token)>,
    /// Whether it was told to go, and nobody heard the answer.
    pub(super) is_leaving: bool,
}

impl Leases {
    pub(super) fn new(shortest: Duration) -> Self {
        Self { tenures: Arc::default(), ending: Mutex::default(), shortest }
    }

    /// The longest lease of a session of this length.
    pub(super) fn within(&self, session: Duration) -> Duration {
        (session * 4 / 5).saturating_sub(self.shortest / 4)
    }

    /// Begins a session that is long enough for such a lease, if the servers grant that.
    pub(super) async fn grant(&self, ensemble: &Ensemble, ttl: Duration) -> Result<Lease, Error> {
        // What is longer than any session is cut by the servers, and must not overflow before.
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

    /// Asks the leader whether the session lives.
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

    /// Ends the session, and waits until the servers know. Asked again, it waits on.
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
        // The client ends the session when nobody has a part of it any more.
        drop(tenure);
        let ended = async {
            while !state.peek_state().is_terminated() && !state.changed().await.is_terminated() {}
        };
        tokio::time::timeout(TIMEOUT, ended).await.map_err(|_| judge(Refusal::Timeout))
    }

    /// The session of a lease.
    pub(super) fn of(&self, lease: &Lease) -> Result<Arc<Tenure>, Error> {
        let ended = || Error::new(ErrorKind::Lost, "the lease has expired");
        self.tenures().get(&lease.id).cloned().ok_or_else(ended)
    }

    fn tenures(&self) -> MutexGuard<'_, Tenures> {
        lock(&self.tenures)
    }
}

impl Tenure {
    /// What is known of a claim; `None` where it was never made, or was given up.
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

/// Ends a session that nobody has renewed, which its client would keep alive for ever.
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
