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
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::clock;
use althing_engine_api::engine::{Claim, ClaimId, Lease, Token};
use althing_engine_api::support::runtime_probe::RuntimeProbe;
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, ErrorKind};
use zookeeper_client::{Client, Error as ZkError, StateWatcher};

use super::ensemble::{Ensemble, REQUEST_TIMEOUT, to_error, with_timeout};
use super::nodes::MemberNode;

/// The leases of this client that are not known to have ended.
#[derive(Debug)]
pub(super) struct Leases {
    handles: Arc<Mutex<SessionHandles>>,
    /// State watchers of the sessions that are closing.
    closing: Mutex<BTreeMap<Arc<str>, StateWatcher>>,
    /// The minimum session timeout that the servers grant.
    shortest: Duration,
    /// Whether the servers may be able to list the nodes of a session.
    can_list_nodes: AtomicBool,
}

type SessionHandles = BTreeMap<Arc<str>, Arc<SessionHandle>>;

/// The ZooKeeper session of one lease, with its claims.
#[derive(Debug)]
pub(super) struct SessionHandle {
    pub(super) client: Arc<Client>,
    pub(super) runtime_probe: RuntimeProbe,
    /// The local time at which the session is closed unless it is renewed.
    ends_at: Mutex<Duration>,
    /// Every claim that may have a node, with the node if it is known. Only this client creates or
    /// looks up these claims.
    claims: Mutex<BTreeMap<ClaimId, ClaimState>>,
}

/// The client's knowledge of one claim's node.
#[derive(Clone, Debug, Default)]
pub(super) struct ClaimState {
    pub(super) node: Option<(MemberNode, Token)>,
    /// Whether a delete request was sent and its outcome is unknown.
    pub(super) delete_may_have_run: bool,
}

impl Leases {
    pub(super) fn new(shortest: Duration) -> Self {
        Self {
            handles: Arc::default(),
            closing: Mutex::default(),
            shortest,
            can_list_nodes: true.into(),
        }
    }

    /// Returns the longest lease that a session with this timeout guarantees.
    pub(super) fn lease_ttl_for_session_timeout(&self, session: Duration) -> Duration {
        (session * 4 / 5).saturating_sub(self.shortest / 4)
    }

    /// Opens a session that is long enough for `ttl`, if the servers allow that.
    pub(super) async fn grant(&self, ensemble: &Ensemble, ttl: Duration) -> Result<Lease, Error> {
        // The cap prevents overflow. The servers limit the timeout further.
        let ttl = ttl.min(Duration::from_secs(1_000_000));
        let sent = clock::now();
        let client =
            ensemble.open_session((ttl + self.shortest / 4) * 5 / 4).await.map_err(to_error)?;
        let client = Arc::new(client);
        ensemble.share_lease_session(&client);
        let session = client.session_timeout();
        let lease = Lease {
            id: client.session_id().to_string().into(),
            ttl: self.lease_ttl_for_session_timeout(session),
        };
        let handle = Arc::new(SessionHandle {
            client,
            runtime_probe: RuntimeProbe::current(),
            ends_at: Mutex::new(sent + session),
            claims: Mutex::default(),
        });
        let handles = Arc::downgrade(&self.handles);
        althing_spawn::task(close_on_expiry(handles, lease.id.clone(), Arc::downgrade(&handle)));
        self.handles().insert(lease.id.clone(), handle);
        Ok(lease)
    }

    /// Confirms with the leader that the session is alive, and extends the lease.
    pub(super) async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let Ok(handle) = self.session_of(lease) else { return Ok(false) };
        let sent = clock::now();
        match with_timeout(handle.client.sync("/")).await {
            Ok(()) => {
                let mut ends_at = lock(&handle.ends_at);
                *ends_at = (*ends_at).max(sent + handle.client.session_timeout());
                Ok(true)
            }
            Err(zk_error) => match to_error(zk_error) {
                error if error.is_lost() => Ok(false),
                error => Err(error),
            },
        }
    }

    /// Returns the paths of a lease's nodes, or `None` before ZooKeeper 3.6.
    pub(super) async fn ephemeral_nodes(
        &self,
        lease: &Lease,
    ) -> Result<Option<Vec<String>>, Error> {
        if !self.can_list_nodes.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let handle = self.session_of(lease)?;
        match with_timeout(handle.client.list_ephemerals("/")).await {
            // A server before 3.6 also closes the connection, so the client asks only once.
            Err(ZkError::Unimplemented) => {
                self.can_list_nodes.store(false, Ordering::Relaxed);
                Ok(None)
            }
            listed => listed.map(Some).map_err(to_error),
        }
    }

    /// Closes the session and waits for confirmation. A repeated call continues to wait.
    pub(super) async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        let handle = self.handles().remove(&lease.id);
        let mut state = {
            let mut closing = lock(&self.closing);
            closing.retain(|_, state| !state.peek_state().is_terminated());
            if let Some(handle) = &handle {
                closing.insert(lease.id.clone(), handle.client.state_watcher());
            }
            let Some(state) = closing.get(&lease.id) else { return Ok(()) };
            state.clone()
        };
        // The client closes the session when its last handle is dropped.
        drop(handle);
        let ended = async {
            while !state.peek_state().is_terminated() && !state.changed().await.is_terminated() {}
        };
        tokio::time::timeout(REQUEST_TIMEOUT, ended).await.map_err(|_| to_error(ZkError::Timeout))
    }

    /// Returns the session of a lease, or [`ErrorKind::Lost`].
    pub(super) fn session_of(&self, lease: &Lease) -> Result<Arc<SessionHandle>, Error> {
        let ended = || Error::new(ErrorKind::Lost, "the lease has expired");
        self.handles().get(&lease.id).cloned().ok_or_else(ended)
    }

    fn handles(&self) -> MutexGuard<'_, SessionHandles> {
        lock(&self.handles)
    }
}

impl SessionHandle {
    /// Returns the state of a claim, or `None` if it was never entered or has left.
    pub(super) fn claim_state(&self, claim: &Claim) -> Option<ClaimState> {
        lock(&self.claims).get(&claim.id).cloned()
    }

    pub(super) fn set_claim_state(&self, claim: &Claim, claim_state: ClaimState) {
        lock(&self.claims).insert(claim.id, claim_state);
    }

    pub(super) fn remove_claim_state(&self, claim: &Claim) {
        lock(&self.claims).remove(&claim.id);
    }
}

/// Closes a session once its lease is no longer renewed. The client would otherwise keep it alive.
async fn close_on_expiry(
    handles: Weak<Mutex<SessionHandles>>,
    id: Arc<str>,
    handle: Weak<SessionHandle>,
) {
    while let Some(ends_at) = handle.upgrade().map(|handle| *lock(&handle.ends_at)) {
        if clock::now() < ends_at {
            clock::wait_until(ends_at).await;
            continue;
        }
        if let Some(handles) = handles.upgrade() {
            lock(&handles).remove(&id);
        }
        return;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
