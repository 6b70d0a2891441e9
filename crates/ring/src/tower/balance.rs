//! [`Balance`]: a service that routes requests to one inner service per ring node.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::vec::Vec;

use tower_service::Service;

use super::in_flight::{InFlight, InFlightGuard};
use super::response::{Response, RetryState, RetryTarget};
use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::placement::Placement;
use crate::ring::Ring;

/// Sends each request to the node that owns its key.
///
/// **Overflow.** A node is full while its service is not ready or it has reached its load bound.
/// The bound is `ceil((1 + slack) * n * w / W)` for weight `w` out of `W` and `n` requests in
/// flight, including the new one. If the owner is full, the request goes to the next node on the
/// ring that is not.
///
/// **Retries.** With more than one [attempt](Self::attempts), a failed request goes to the next
/// replica that is ready, regardless of its load bound. Requests must then be idempotent.
///
/// **Backpressure.** The balancer is ready only if some node is not full. It has no queue: `call`
/// passes the request to a node immediately. Its task is woken when a node becomes ready or a
/// request ends. As usual in `tower`, a ready node stays reserved until it gets a request, so share
/// the balancer through a buffer. `poll_ready` may return `Pending` and wake itself to finish
/// polling the nodes. Therefore put `load_shed` and similar layers around each node, not around the
/// balancer.
///
/// `poll_ready` visits every node, so the balancer suits hundreds of nodes, not millions.
///
/// If a node's `poll_ready` fails, the node is skipped until [`insert`](Self::insert) replaces its
/// service.
///
/// ```
/// use althing_ring::Ring;
/// use althing_ring::tower::Balance;
/// use tower::{Service, ServiceExt, service_fn};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let shout = service_fn(async |word: String| Ok::<_, std::io::Error>(word.to_uppercase()));
/// let ring = Ring::new(["a", "b"])?;
/// let mut balance = Balance::new(ring, [("a", shout), ("b", shout)], String::clone);
/// assert_eq!(balance.ready().await?.call("hey".to_owned()).await?, "HEY");
/// # Ok(())
/// # }
/// ```
pub struct Balance<Id, S, K, H = crate::ring::ImplicitHasher> {
    ring: Ring<Id, H>,
    nodes: BTreeMap<Id, Endpoint<S>>,
    key: K,
    slack_percent: u16,
    attempts: usize,
    in_flight: Arc<InFlight>,
}

/// A node's service, with its readiness and number of requests in flight.
struct Endpoint<S> {
    service: S,
    state: Readiness,
    load: Arc<AtomicU64>,
}

/// The result of the last `poll_ready` on a node's service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    /// Readiness is unknown: the service is new, or it gave up its reservation.
    Unpolled,
    Waiting,
    Ready,
    Failed,
}

/// The error from a [`Balance`] or its response future.
///
/// ```
/// use althing_ring::tower::BalanceError;
///
/// let error = BalanceError::Node("reset by peer");
/// assert_eq!(error.to_string(), "reset by peer");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalanceError<E> {
    /// No node has both a positive weight and a working service.
    NoNodes,
    /// The error from the last node that was tried.
    Node(E),
}

impl<E: fmt::Display> fmt::Display for BalanceError<E> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes => {
                write!(formatter, "no node has both a positive weight and a working service")
            }
            Self::Node(error) => error.fmt(formatter),
        }
    }
}

impl<E: std::error::Error> std::error::Error for BalanceError<E> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::NoNodes => None,
            // `Display` forwards to the inner error, so skip it in the source chain.
            Self::Node(error) => error.source(),
        }
    }
}

impl<Id: NodeName, S, K, H: KeyHasher> Balance<Id, S, K, H> {
    /// Creates a balancer over the nodes of `ring`, with 25% slack and one attempt. `key` extracts
    /// the key from a request. Nodes without a service and services without a node are ignored.
    ///
    /// ```
    /// use althing_ring::Ring;
    /// use althing_ring::tower::Balance;
    ///
    /// let balance = Balance::new(Ring::new(["a"])?, [("a", "service"), ("b", "unused")], ());
    /// assert_eq!(balance.loads().collect::<Vec<_>>(), [(&"a", 0)]);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn new(ring: Ring<Id, H>, services: impl IntoIterator<Item = (Id, S)>, key: K) -> Self {
        let mut balance = Self {
            ring,
            nodes: BTreeMap::new(),
            key,
            slack_percent: 25,
            attempts: 1,
            in_flight: Arc::default(),
        };
        for (id, service) in services {
            if balance.ring.node(&id).is_some() {
                balance.nodes.insert(id, Endpoint::new(service));
            }
        }
        balance
    }

    /// Sets how far a node's load may exceed its share, in percent.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ()).slack_percent(100);
    /// # assert_eq!(balance.loads().len(), 1);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn slack_percent(self, slack_percent: u16) -> Self {
        Self { slack_percent, ..self }
    }

    /// Sets the maximum number of attempts per request, each on a different node. 0 is treated as
    /// 1. With more than one attempt, requests must be idempotent.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ()).attempts(3);
    /// # assert_eq!(balance.loads().len(), 1);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn attempts(self, attempts: usize) -> Self {
        Self { attempts: attempts.max(1), ..self }
    }

    /// Returns the ring that routes the requests.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ());
    /// assert_eq!(balance.ring().len(), 1);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn ring(&self) -> &Ring<Id, H> {
        &self.ring
    }

    /// Returns the number of requests in flight for each node that has a service, in id order.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ());
    /// assert!(balance.loads().eq([(&"a", 0)]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn loads(&self) -> impl ExactSizeIterator<Item = (&Id, u64)> {
        self.nodes.iter().map(|(id, endpoint)| (id, endpoint.load.load(Ordering::Acquire)))
    }

    /// Adds a node and its service. If the node is already in the ring, only its service is
    /// replaced. Requests in flight finish on the old service.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let mut balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ());
    /// balance.insert(althing_ring::Node::new("b").weight(2), "another")?;
    /// assert_eq!(balance.ring().len(), 2);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the ring would have too many nodes or points.
    pub fn insert(
        &mut self,
        node: impl crate::IntoNode<Id = Id>,
        service: S,
    ) -> Result<(), crate::RingError> {
        let node = node.into_node();
        let id = node.id.clone();
        if self.ring.node(&id).is_none() {
            self.ring.add(node)?;
        }
        self.nodes.insert(id, Endpoint::new(service));
        Ok(())
    }

    /// Removes a node and returns its service, if it had one. Requests in flight on it still
    /// finish.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let mut balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ());
    /// assert_eq!(balance.remove(&"a"), Some("service"));
    /// assert_eq!(balance.remove(&"a"), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn remove(&mut self, id: &Id) -> Option<S> {
        // Removing an unknown node is not an error here.
        let _ = self.ring.remove(id);
        self.nodes.remove(id).map(|endpoint| endpoint.service)
    }
}

impl<Id: Ord + fmt::Debug, S, K, H> fmt::Debug for Balance<Id, S, K, H> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.iter().map(|(id, endpoint)| (id, (endpoint.state, &endpoint.load)));
        formatter
            .debug_struct("Balance")
            .field("nodes", &nodes.collect::<BTreeMap<_, _>>())
            .field("slack_percent", &self.slack_percent)
            .field("attempts", &self.attempts)
            .finish_non_exhaustive()
    }
}

impl<S> Endpoint<S> {
    fn new(service: S) -> Self {
        Self { service, state: Readiness::Unpolled, load: Arc::default() }
    }
}

impl<Id: NodeName, S, K, H: KeyHasher> Balance<Id, S, K, H> {
    /// Returns the weight of a node, or 0 if it cannot receive requests.
    fn usable_weight(&self, id: &Id, endpoint: &Endpoint<S>) -> u32 {
        let node = self.ring.node(id).filter(|node| {
            // No key maps to a node without points.
            endpoint.state != Readiness::Failed
                && node.points.as_ref().is_none_or(|it| !it.is_empty())
        });
        node.map_or(0, |node| node.weight)
    }

    /// Returns the total weight of the nodes that are ready or have requests in flight. Nodes that
    /// are still connecting may never become ready, so the others absorb their share.
    fn working_weight(&self) -> u64 {
        let works = |endpoint: &Endpoint<S>| {
            endpoint.state == Readiness::Ready || endpoint.load.load(Ordering::Acquire) > 0
        };
        let working = self.nodes.iter().filter(|(_, endpoint)| works(endpoint));
        working.map(|(id, endpoint)| u64::from(self.usable_weight(id, endpoint))).sum()
    }

    /// Returns `true` if a node is below its load bound, given the total `working_weight`. Loads
    /// can decrease concurrently.
    fn has_capacity(&self, id: &Id, endpoint: &Endpoint<S>, working_weight: u64) -> bool {
        let weight = self.usable_weight(id, endpoint);
        // At most 2^17 * 2^64 * 2^32, which fits in a `u128`.
        let percent = u128::from(self.slack_percent) + 100;
        let share = percent * (u128::from(self.in_flight.total()) + 1) * u128::from(weight);
        let bound = share.div_ceil(100 * u128::from(working_weight.max(1)));
        u128::from(endpoint.load.load(Ordering::Acquire)) < bound
    }

    /// Returns the first node from `hash` that is ready and below its load bound.
    fn choose(&self, hash: u64) -> Option<&Id> {
        let working_weight = self.working_weight();
        let ready =
            |id: &Id| self.nodes.get(id).filter(|endpoint| endpoint.state == Readiness::Ready);
        let has_capacity = |id: &Id| {
            ready(id).is_some_and(|endpoint| self.has_capacity(id, endpoint, working_weight))
        };
        // Requests that ended since `poll_ready` lower the bounds, so fall back to any ready node.
        let free = self.ring.find_node(hash, |node| has_capacity(&node.id));
        free.or_else(|| self.ring.find_node(hash, |node| ready(&node.id).is_some()))
    }

    /// Returns the nodes that can retry a request that fails on `first`, in replica order: one
    /// available node per remaining attempt, plus the busy nodes between them.
    fn retry_targets<R>(&self, hash: u64, first: &Id) -> Vec<RetryTarget<S>>
    where
        S: Service<R> + Clone,
    {
        let mut retries = Vec::new();
        if self.attempts > 1 {
            // A node that was not ready may never become ready, so it does not count as available.
            let is_available = |endpoint: &&Endpoint<S>| {
                matches!(endpoint.state, Readiness::Ready | Readiness::Unpolled)
            };
            let available = self.nodes.values().filter(is_available).count();
            let others = self.ring.len().saturating_sub(available);
            let mut wanted = self.attempts - 1;
            for id in self.ring.replicas_of(hash, self.attempts.saturating_add(others)) {
                let working =
                    self.nodes.get(id).filter(|endpoint| endpoint.state != Readiness::Failed);
                let Some(endpoint) = working.filter(|_| id != first) else { continue };
                let service = endpoint.service.clone();
                let load = Arc::clone(&endpoint.load);
                retries.push(RetryTarget { service, load });
                wanted -= usize::from(is_available(&endpoint));
                if wanted == 0 {
                    break;
                }
            }
        }
        retries
    }
}

impl<Id, S, K, H, R, B> Service<R> for Balance<Id, S, K, H>
where
    Id: NodeName,
    S: Service<R> + Clone,
    K: Fn(&R) -> B,
    B: AsRef<[u8]>,
    H: KeyHasher,
    R: Clone,
{
    type Response = S::Response;
    type Error = BalanceError<S::Error>;
    type Future = Response<S, R>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // Register the waker before reading loads, so that no completion is missed.
        self.in_flight.wake_on_completion(context.waker());
        let mut error = None;
        let mut any_became_ready = false;
        for state in [Readiness::Waiting, Readiness::Unpolled] {
            for endpoint in self.nodes.values_mut().filter(|endpoint| endpoint.state == state) {
                match endpoint.service.poll_ready(context) {
                    Poll::Ready(Ok(())) => {
                        (endpoint.state, any_became_ready) = (Readiness::Ready, true)
                    }
                    Poll::Ready(Err(reason)) => {
                        endpoint.state = Readiness::Failed;
                        error = Some(reason);
                    }
                    Poll::Pending => {}
                }
            }
        }
        let is_any = |state| self.nodes.values().any(|endpoint| endpoint.state == state);
        if is_any(Readiness::Unpolled) {
            // The remaining nodes may be ready too: the runtime's cooperative budget makes services
            // return `Pending` once it is used up.
            if any_became_ready {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if is_any(Readiness::Ready) {
                let unpolled = self.nodes.values_mut().filter(|it| it.state == Readiness::Unpolled);
                unpolled.for_each(|endpoint| endpoint.state = Readiness::Waiting);
            }
        }
        let working_weight = self.working_weight();
        for (id, endpoint) in &self.nodes {
            if endpoint.state == Readiness::Ready && self.has_capacity(id, endpoint, working_weight)
            {
                return Poll::Ready(Ok(()));
            }
        }
        if self.nodes.iter().any(|(id, endpoint)| self.usable_weight(id, endpoint) > 0) {
            return Poll::Pending;
        }
        Poll::Ready(Err(error.map_or(BalanceError::NoNodes, BalanceError::Node)))
    }

    /// # Panics
    /// Panics if `poll_ready` has not returned `Ready(Ok(()))`.
    fn call(&mut self, request: R) -> Self::Future {
        let hash = self.ring.hash((self.key)(&request));
        let id = self
            .choose(hash)
            .expect("`poll_ready` must return `Ready(Ok(()))` before `call`")
            .clone();
        let retries = self.retry_targets::<R>(hash, &id);
        let endpoint = self.nodes.get_mut(&id).expect("`choose` returns a node with a service");
        endpoint.state = Readiness::Waiting;
        let retry_request = (!retries.is_empty()).then(|| request.clone());
        let guard = InFlightGuard::new(&self.in_flight, &endpoint.load);
        let response = endpoint.service.call(request);
        if self.attempts > 1 {
            // A ready service may hold a permit, and a busy one may be queued for one. Either would
            // block a retry, so replace each with a fresh clone to release it.
            let may_hold_permit = |endpoint: &&mut Endpoint<S>| match endpoint.state {
                Readiness::Ready => true,
                Readiness::Waiting => endpoint.load.load(Ordering::Acquire) > 0,
                Readiness::Unpolled | Readiness::Failed => false,
            };
            for endpoint in self.nodes.values_mut().filter(may_hold_permit) {
                endpoint.service = endpoint.service.clone();
                if endpoint.state == Readiness::Ready {
                    endpoint.state = Readiness::Unpolled;
                }
            }
        }
        let next = RetryState { retry_request, retries, attempts: self.attempts - 1 };
        Response::new(response, guard, next, Arc::clone(&self.in_flight))
    }
}
