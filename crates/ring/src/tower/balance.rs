//! The balancer: a service made of one service for each node of a ring.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::vec::Vec;

use tower_service::Service;

use super::flight::{Flight, Flying};
use super::response::{Next, Response, Retry};
use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::placement::Placement;
use crate::ring::Ring;

/// Sends each request to the node that owns its key.
///
/// **Spilling over.** A node is full while its service is not ready, or while it has as many
/// requests under way as bounded loads allow: `ceil((1 + slack) * n * w / W)` for a weight `w` of
/// `W` and `n` requests under way, this one included. The next node of the ring that is not full
/// takes it.
///
/// **Retrying.** With more than one [attempt](Self::attempts) a request that failed goes to the
/// next replica that is ready, whatever that has under way: the alternative would be to fail. It
/// must be safe to repeat then.
///
/// **Backpressure.** It is ready if and only if some node is not full. It keeps no queue: a request
/// that it takes is with a node at once. It is woken when a node turns ready or a request ends. A
/// node that is ready stays reserved until a request comes for it, as `tower` has it, so put it
/// into a buffer to share it. To hear from all nodes it may take a second look, at once: what gives
/// up on whoever is not ready at the first, as `tower`'s `load_shed`, belongs around a node.
///
/// To be ready takes a look at every node, so this is for hundreds of them, not for millions.
///
/// A node whose service fails when it is asked whether it is ready is not asked again, until
/// [`insert`](Self::insert) brings another service for it.
///
/// ```
/// use althing_ring::Ring;
/// use althing_ring::tower::Balance;
/// use tower::{Service, ServiceExt, service_fn};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let shout = service_fn(|word: String| async move { Ok::<_, std::io::Error>(word.to_uppercase())
/// }); let ring = Ring::new(["a", "b"])?;
/// let mut balance = Balance::new(ring, [("a", shout), ("b", shout)], |word: &String|
/// word.clone()); assert_eq!(balance.ready().await?.call("hey".to_owned()).await?, "HEY");
/// # Ok(())
/// # }
/// ```
pub struct Balance<Id, S, K, H = crate::ring::DefaultHash> {
    ring: Ring<Id, H>,
    nodes: BTreeMap<Id, Served<S>>,
    key: K,
    slack_percent: u16,
    attempts: usize,
    flight: Arc<Flight>,
}

/// A node's service.
struct Served<S> {
    service: S,
    state: State,
    load: Arc<AtomicU64>,
}

/// What a node's service said when it was asked last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Nothing yet, or nothing since it was given back the place that it kept for us.
    Unasked,
    Waiting,
    Ready,
    Failed,
}

/// Why a request was not answered.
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
    /// No node of the ring has both weight and a service that works.
    NoNodes,
    /// What the last node that was tried said.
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
            // It is shown in place of this, so that its cause is the next one.
            Self::Node(error) => error.source(),
        }
    }
}

impl<Id: NodeName, S, K, H: KeyHasher> Balance<Id, S, K, H> {
    /// A balancer over the nodes of `ring`, with a slack of 25 percent and one attempt; `key` takes
    /// the key out of a request. A node without a service is passed over, a service without a node
    /// is not used.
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
            flight: Arc::default(),
        };
        for (id, service) in services {
            if balance.ring.node(&id).is_some() {
                balance.nodes.insert(id, Served::new(service));
            }
        }
        balance
    }

    /// The same with another slack: how far above its share a node may go, in percent.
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

    /// The same with so many attempts in all, each on another node; 0 is taken as 1. With more than
    /// one, requests have to be safe to repeat.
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

    /// The ring.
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

    /// The nodes that have a service, by id, each with its requests under way.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ());
    /// assert!(balance.loads().eq([(&"a", 0)]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn loads(&self) -> impl ExactSizeIterator<Item = (&Id, u64)> {
        self.nodes.iter().map(|(id, served)| (id, served.load.load(Ordering::Acquire)))
    }

    /// Adds a node with its service. If the ring has the node already, only its service is
    /// replaced; requests under way on the old one end there.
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
    /// More nodes or points than a ring may have.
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
        self.nodes.insert(id, Served::new(service));
        Ok(())
    }

    /// Takes a node out of the ring and hands its service back; `None` if it had none. Requests
    /// under way on it end there.
    ///
    /// ```
    /// # use althing_ring::{Ring, tower::Balance};
    /// let mut balance = Balance::new(Ring::new(["a"])?, [("a", "service")], ());
    /// assert_eq!(balance.remove(&"a"), Some("service"));
    /// assert_eq!(balance.remove(&"a"), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn remove(&mut self, id: &Id) -> Option<S> {
        // A ring that does not know it has nothing to take out.
        let _ = self.ring.remove(id);
        self.nodes.remove(id).map(|served| served.service)
    }
}

impl<Id: Ord + fmt::Debug, S, K, H> fmt::Debug for Balance<Id, S, K, H> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.iter().map(|(id, served)| (id, (served.state, &served.load)));
        formatter
            .debug_struct("Balance")
            .field("nodes", &nodes.collect::<BTreeMap<_, _>>())
            .field("slack_percent", &self.slack_percent)
            .field("attempts", &self.attempts)
            .finish_non_exhaustive()
    }
}

impl<S> Served<S> {
    fn new(service: S) -> Self {
        Self { service, state: State::Unasked, load: Arc::default() }
    }
}

impl<Id: NodeName, S, K, H: KeyHasher> Balance<Id, S, K, H> {
    /// The weight of a node that requests can go to, or nothing.
    fn weight(&self, id: &Id, served: &Served<S>) -> u32 {
        let node = self.ring.node(id).filter(|node| {
            // Where it has no place on the ring, no key leads to it.
            served.state != State::Failed && node.points.as_ref().is_none_or(|it| !it.is_empty())
        });
        node.map_or(0, |node| node.weight)
    }

    /// The weight of those that carry something, or could at once: the others' share is theirs to
    /// carry. One that is only being reached may stay so.
    fn working_weight(&self) -> u64 {
        let works = |served: &Served<S>| {
            served.state == State::Ready || served.load.load(Ordering::Acquire) > 0
        };
        let working = self.nodes.iter().filter(|(_, served)| works(served));
        working.map(|(id, served)| u64::from(self.weight(id, served))).sum()
    }

    /// Whether a node may have one more request under way, out of those that have this weight in
    /// all. All loads may shrink while it is asked.
    fn has_room(&self, id: &Id, served: &Served<S>, working_weight: u64) -> bool {
        let weight = self.weight(id, served);
        // At most 2^17 * 2^64 * 2^32.
        let percent = u128::from(self.slack_percent) + 100;
        let share = percent * (u128::from(self.flight.total()) + 1) * u128::from(weight);
        let bound = share.div_ceil(100 * u128::from(working_weight.max(1)));
        u128::from(served.load.load(Ordering::Acquire)) < bound
    }

    /// The node that takes a request of this hash: the first that is ready and has room.
    fn choose(&self, hash: u64) -> Option<&Id> {
        let working_weight = self.working_weight();
        let ready = |id: &Id| self.nodes.get(id).filter(|served| served.state == State::Ready);
        let has_room =
            |id: &Id| ready(id).is_some_and(|served| self.has_room(id, served, working_weight));
        // Between being ready and being called others may have ended, which lowers the bounds.
        let free = self.ring.first_that(hash, |node| has_room(&node.id));
        free.or_else(|| self.ring.first_that(hash, |node| ready(&node.id).is_some()))
    }

    /// The next nodes in the order of the ring, which could repeat what fails on `first`: as many
    /// as may have to, and those between them that may only be busy.
    fn retries<R>(&self, hash: u64, first: &Id) -> Vec<Retry<S>>
    where
        S: Service<R> + Clone,
    {
        let mut retries = Vec::new();
        if self.attempts > 1 {
            // One that was not ready when it was asked may never be, so the request must not depend
            // on it.
            let is_at_hand =
                |served: &&Served<S>| matches!(served.state, State::Ready | State::Unasked);
            let at_hand = self.nodes.values().filter(is_at_hand).count();
            let others = self.ring.len().saturating_sub(at_hand);
            let mut wanted = self.attempts - 1;
            for id in self.ring.replicas_of(hash, self.attempts.saturating_add(others)) {
                let working = self.nodes.get(id).filter(|served| served.state != State::Failed);
                let Some(served) = working.filter(|_| id != first) else { continue };
                let (service, load) = (served.service.clone(), Arc::clone(&served.load));
                retries.push(Retry { service, load });
                wanted -= usize::from(is_at_hand(&served));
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
        // Before anybody's load is looked at, so that one that ends meanwhile is not missed.
        self.flight.wake_when_one_ends(context.waker());
        let (mut error, mut has_news) = (None, false);
        for state in [State::Waiting, State::Unasked] {
            for served in self.nodes.values_mut().filter(|served| served.state == state) {
                match served.service.poll_ready(context) {
                    Poll::Ready(Ok(())) => (served.state, has_news) = (State::Ready, true),
                    Poll::Ready(Err(reason)) => {
                        served.state = State::Failed;
                        error = Some(reason);
                    }
                    Poll::Pending => {}
                }
            }
        }
        let is_any = |state| self.nodes.values().any(|served| served.state == state);
        if is_any(State::Unasked) {
            // Some may be ready all the same: a runtime gives a task so many answers at a time, and
            // has the rest wait.
            if has_news {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if is_any(State::Ready) {
                let silent = self.nodes.values_mut().filter(|it| it.state == State::Unasked);
                silent.for_each(|served| served.state = State::Waiting);
            }
        }
        let working_weight = self.working_weight();
        for (id, served) in &self.nodes {
            if served.state == State::Ready && self.has_room(id, served, working_weight) {
                return Poll::Ready(Ok(()));
            }
        }
        if self.nodes.iter().any(|(id, served)| self.weight(id, served) > 0) {
            return Poll::Pending;
        }
        Poll::Ready(Err(error.map_or(BalanceError::NoNodes, BalanceError::Node)))
    }

    /// # Panics
    /// If it was not ready: it was not asked, or it said no.
    fn call(&mut self, request: R) -> Self::Future {
        let hash = self.ring.hash((self.key)(&request));
        let id = self
            .choose(hash)
            .expect("`poll_ready` must return `Ready(Ok(()))` before `call`")
            .clone();
        let retries = self.retries::<R>(hash, &id);
        let served = self.nodes.get_mut(&id).expect("it was just chosen from these");
        served.state = State::Waiting;
        let again = (!retries.is_empty()).then(|| request.clone());
        let flying = Flying::new(&self.flight, &served.load);
        let answer = served.service.call(request);
        if self.attempts > 1 {
            // One that is ready may keep a place for us, and one that is busy may stand in line for
            // one: a retry would wait for that.
            let may_keep = |served: &&mut Served<S>| match served.state {
                State::Ready => true,
                State::Waiting => served.load.load(Ordering::Acquire) > 0,
                State::Unasked | State::Failed => false,
            };
            for served in self.nodes.values_mut().filter(may_keep) {
                served.service = served.service.clone();
                if served.state == State::Ready {
                    served.state = State::Unasked;
                }
            }
        }
        let next = Next { again, retries, attempts: self.attempts - 1 };
        Response::new(answer, flying, next, Arc::clone(&self.flight))
    }
}
