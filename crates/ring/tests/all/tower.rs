//! Tests the balancer with full, failing and slow services.

use std::collections::BTreeMap;
use std::future::{Future, Ready, ready};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use althing_ring::tower::{Balance, BalanceError, BalanceLayer};
use althing_ring::{Node, Ring};
use tokio::sync::Semaphore;
use tower::limit::ConcurrencyLimit;
use tower::{Service, ServiceBuilder, ServiceExt};

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A mock service whose behavior the test controls.
#[derive(Clone, Debug)]
struct Server {
    name: &'static str,
    controls: Arc<Controls>,
}

#[derive(Debug, Default)]
struct Controls {
    is_full: AtomicBool,
    is_broken: AtomicBool,
    fails: AtomicBool,
    calls: AtomicUsize,
    waiting: Mutex<Vec<Waker>>,
}

impl Server {
    fn new(name: &'static str) -> Self {
        Self { name, controls: Arc::default() }
    }

    fn full(&self, is_full: bool) {
        self.controls.is_full.store(is_full, Ordering::SeqCst);
        self.controls.waiting.lock().expect("no panic").drain(..).for_each(Waker::wake);
    }

    fn fails(&self) {
        self.controls.fails.store(true, Ordering::SeqCst);
    }

    fn calls(&self) -> usize {
        self.controls.calls.load(Ordering::SeqCst)
    }
}

impl Service<String> for Server {
    type Response = &'static str;
    type Error = String;
    type Future = Ready<Result<&'static str, String>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        if self.controls.is_broken.load(Ordering::SeqCst) {
            return Poll::Ready(Err(format!("{} is broken", self.name)));
        }
        if self.controls.is_full.load(Ordering::SeqCst) {
            self.controls.waiting.lock().expect("no panic").push(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: String) -> Self::Future {
        self.controls.calls.fetch_add(1, Ordering::SeqCst);
        let fails = self.controls.fails.load(Ordering::SeqCst);
        ready(if fails { Err(format!("{} failed", self.name)) } else { Ok(self.name) })
    }
}

type Key = fn(&String) -> String;

fn servers() -> BTreeMap<&'static str, Server> {
    NODES.into_iter().map(|name| (name, Server::new(name))).collect()
}

fn balance<S>(services: BTreeMap<&'static str, S>) -> Balance<&'static str, S, Key> {
    let ring = Ring::new(services.keys().copied()).expect("different nodes");
    Balance::new(ring, services, String::clone)
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("user:{number}"))
}

/// A waker that counts its wake-ups.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn is_ready<S: Service<String>>(service: &mut S, waker: &Waker) -> Option<Result<(), S::Error>> {
    match service.poll_ready(&mut Context::from_waker(waker)) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

async fn send<S>(service: &mut S, key: &str) -> Result<S::Response, S::Error>
where
    S: Service<String>,
{
    service.ready().await?.call(key.to_owned()).await
}

#[tokio::test]
async fn every_key_goes_to_its_owner() {
    let servers = servers();
    let mut balance = balance(servers.clone());
    for key in keys(500) {
        let owner = *balance.ring().owner(&key).expect("there are nodes");
        assert_eq!(send(&mut balance, &key).await, Ok(owner));
    }
    assert_eq!(servers.values().map(Server::calls).sum::<usize>(), 500);
    assert!(servers.values().all(|server| server.calls() > 20));
}

#[tokio::test]
async fn requests_overflow_to_the_next_node_while_the_owner_is_full() {
    let servers = servers();
    let mut balance = balance(servers.clone());
    for key in keys(50) {
        let order: Vec<&str> = balance.ring().replicas(&key, 3).into_iter().copied().collect();
        // A node is polled again only after it has served the request it was ready for.
        assert_eq!(send(&mut balance, &key).await, Ok(order[0]));
        servers[order[0]].full(true);
        assert_eq!(send(&mut balance, &key).await, Ok(order[1]));
        servers[order[1]].full(true);
        assert_eq!(send(&mut balance, &key).await, Ok(order[2]));
        servers[order[0]].full(false);
        servers[order[1]].full(false);
        assert_eq!(send(&mut balance, &key).await, Ok(order[0]));
    }
}

#[test]
fn with_all_nodes_full_it_is_not_ready_and_is_woken_when_one_is() {
    let servers = servers();
    let mut balance = balance(servers.clone());
    servers.values().for_each(|server| server.full(true));
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    assert_eq!(is_ready(&mut balance, &waker), None);
    assert_eq!(wakes.0.load(Ordering::SeqCst), 0);
    servers["c"].full(false);
    assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
    // The balancer polls twice before it marks a node as busy.
    assert_eq!(is_ready(&mut balance, &waker), None);
    assert_eq!(is_ready(&mut balance, &waker), Some(Ok(())));
    // Only one node is ready, so it gets every key.
    let response = pin!(balance.call("user:1".to_owned()));
    assert_eq!(poll(response), Poll::Ready(Ok("c")));
}

/// A service that responds once it gets a semaphore permit.
#[derive(Clone)]
struct Slow(&'static str, Arc<Semaphore>);

impl Service<String> for Slow {
    type Response = &'static str;
    type Error = String;
    type Future = Pin<Box<dyn Future<Output = Result<&'static str, String>>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: String) -> Self::Future {
        let Self(name, permits) = self.clone();
        Box::pin(async move {
            permits.acquire().await.expect("it is not closed").forget();
            Ok(name)
        })
    }
}

#[test]
fn a_hot_key_fills_no_node_beyond_its_bound() {
    const REQUESTS: usize = 200;
    let permits = Arc::new(Semaphore::new(0));
    let services = NODES.map(|name| (name, Slow(name, Arc::clone(&permits))));
    let mut balance = balance(BTreeMap::from(services)).slack_percent(25);
    let order: Vec<&str> = balance.ring().replicas("hot", 5).into_iter().copied().collect();
    let mut responses = Vec::new();
    for sent in 1..=REQUESTS {
        assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
        responses.push(balance.call("hot".to_owned()));
        let bound = (sent as f64 * 1.25 / 5.0).ceil() as u64;
        assert!(balance.loads().all(|(_, load)| load <= bound), "{sent}: {balance:?}");
    }
    let loads: BTreeMap<&str, u64> = balance.loads().map(|(id, load)| (*id, load)).collect();
    assert_eq!(loads.values().sum::<u64>(), REQUESTS as u64);
    // The first four replicas of the key are at their bound.
    assert!(order[..4].iter().all(|id| loads[id] == 50), "{order:?} {loads:?}");

    // Complete some requests and cancel the rest. All loads return to zero.
    permits.add_permits(20);
    for response in responses.iter_mut().take(20) {
        assert!(poll(Pin::new(response)).is_ready());
    }
    assert_eq!(balance.loads().map(|(_, load)| load).sum::<u64>(), 180);
    drop(responses);
    assert!(balance.loads().all(|(_, load)| load == 0));
}

#[test]
fn a_weight_of_three_takes_three_times_as_much() {
    let permits = Arc::new(Semaphore::new(0));
    let ring = Ring::new([Node::new("big").weight(3), Node::new("small")]).expect("two nodes");
    let services = ["big", "small"].map(|name| (name, Slow(name, Arc::clone(&permits))));
    let mut balance = Balance::new(ring, services, String::clone as Key).slack_percent(0);
    let mut responses = Vec::new();
    for _ in 0..400 {
        assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
        responses.push(balance.call("hot".to_owned()));
    }
    let loads: Vec<_> = balance.loads().map(|(id, load)| (*id, load)).collect();
    assert_eq!(loads, [("big", 300), ("small", 100)]);
}

#[test]
fn node_limits_add_up_and_a_completion_wakes_the_balancer() {
    let permits = Arc::new(Semaphore::new(0));
    let limited =
        NODES.map(|name| (name, ConcurrencyLimit::new(Slow(name, Arc::clone(&permits)), 2)));
    // With maximal slack, only the nodes' concurrency limits apply.
    let mut balance = balance(BTreeMap::from(limited)).slack_percent(u16::MAX);
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut responses = Vec::new();
    for _ in 0..10 {
        assert_eq!(is_ready(&mut balance, &waker), Some(Ok(())));
        responses.push(balance.call("hot".to_owned()));
    }
    assert_eq!(is_ready(&mut balance, &waker), None, "{balance:?}");
    let before = wakes.0.load(Ordering::SeqCst);
    permits.add_permits(1);
    assert!(poll(Pin::new(&mut responses[3])).is_ready());
    responses.remove(3);
    assert!(wakes.0.load(Ordering::SeqCst) > before);
    assert_eq!(is_ready(&mut balance, &waker), Some(Ok(())));
}

#[test]
fn load_bound_applies_backpressure_until_a_completion() {
    // Node a reaches its concurrency limit, and the load bound stops node b.
    let permits = Arc::new(Semaphore::new(0));
    let services = ["a", "b"].map(|name| {
        let limit = if name == "a" { 1 } else { 100 };
        (name, ConcurrencyLimit::new(Slow(name, Arc::clone(&permits)), limit))
    });
    let mut balance = balance(BTreeMap::from(services)).slack_percent(0);
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut responses = Vec::new();
    while is_ready(&mut balance, &waker).is_some() {
        responses.push(balance.call("hot".to_owned()));
        assert!(responses.len() < 10, "{balance:?}");
    }
    assert_eq!(balance.loads().collect::<Vec<_>>(), [(&"a", 1), (&"b", 2)]);
    drop(responses.pop());
    assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
    assert_eq!(is_ready(&mut balance, &waker), Some(Ok(())));
}

/// The balancer must release the permit that it reserved, or the retry would wait for it.
#[test]
fn a_retry_gets_the_permit_that_the_balancer_reserved() {
    let servers = BTreeMap::from(["a", "b"].map(|name| (name, Server::new(name))));
    let ring = Ring::new(["a", "b"]).expect("different nodes");
    let failing = *ring.owner("hot").expect("two nodes");
    servers[failing].fails();
    let limited =
        servers.into_iter().map(|(name, server)| (name, ConcurrencyLimit::new(server, 1)));
    let key: Key = String::clone;
    let mut balance = Balance::new(ring, limited, key).attempts(2);
    for _ in 0..3 {
        assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
        let mut response = pin!(balance.call("hot".to_owned()));
        let Poll::Ready(Ok(name)) = poll(response.as_mut()) else {
            panic!("the retry is blocked: {response:?}")
        };
        assert_ne!(name, failing);
    }
}

#[test]
fn balancer_is_ready_again_after_busy_nodes_complete() {
    let ring = Ring::new(["a", "b"]).expect("different nodes");
    let permits = Arc::new(Semaphore::new(0));
    let services =
        ["a", "b"].map(|name| (name, ConcurrencyLimit::new(Slow(name, permits.clone()), 1)));
    let key: Key = String::clone;
    let mut balance = Balance::new(ring, services, key).attempts(2).slack_percent(1000);
    // Fill both nodes, so that the balancer queues for their permits.
    let mut responses = Vec::new();
    while let Some(Ok(())) = is_ready(&mut balance, Waker::noop()) {
        responses.push(Box::pin(balance.call("hot".to_owned())));
    }
    assert_eq!(responses.len(), 2);
    permits.add_permits(2);
    assert!(responses.iter_mut().all(|response| poll(response.as_mut()).is_ready()));
    drop(responses);
    assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
}

/// A service that consumes tokio's cooperative budget in `poll_ready`, as a channel does.
#[derive(Clone)]
struct Budgeted(Server);

impl Service<String> for Budgeted {
    type Response = &'static str;
    type Error = String;
    type Future = Ready<Result<&'static str, String>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        let response = pin!(tokio::task::consume_budget()).poll(context);
        if response.is_ready() { self.0.poll_ready(context) } else { Poll::Pending }
    }

    fn call(&mut self, key: String) -> Self::Future {
        self.0.call(key)
    }
}

/// The cooperative budget runs out before all nodes are polled.
#[tokio::test]
async fn requests_reach_their_owner_despite_the_cooperative_budget() {
    let names: Vec<_> = (0..300).map(|number| &*format!("n{number:03}").leak()).collect();
    // A tokio task has a budget of 128 operations per poll.
    for (count, attempts) in [(300, 1), (300, 2), (257, 2), (129, 2), (128, 2)] {
        let services = names[..count].iter().map(|name| (*name, Budgeted(Server::new(name))));
        let mut balance = balance(services.collect()).attempts(attempts);
        for key in keys(1000) {
            let owner = *balance.ring().owner(&key).expect("there are nodes");
            let response = send(&mut balance, &key).await;
            assert_eq!(response, Ok(owner), "{count} nodes, {attempts} attempts");
            // Yield, as a network round trip would.
            tokio::task::yield_now().await;
        }
    }
}

#[test]
fn a_node_that_was_never_ready_has_no_share() {
    let permits = Arc::new(Semaphore::new(0));
    let services = ["a", "b"].map(|name| {
        let limit = if name == "a" { 0 } else { 100 };
        (name, ConcurrencyLimit::new(Slow(name, Arc::clone(&permits)), limit))
    });
    let mut balance = balance(BTreeMap::from(services));
    // The balancer polls twice before it marks a node as busy.
    assert_eq!(is_ready(&mut balance, Waker::noop()), None);
    let mut responses = Vec::new();
    for _ in 0..50 {
        assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())), "{balance:?}");
        responses.push(balance.call("hot".to_owned()));
    }
    // With no other node left, the balancer waits for the one that is not ready.
    balance.remove(&"b");
    assert_eq!(is_ready(&mut balance, Waker::noop()), None);
}

#[test]
fn working_nodes_absorb_the_share_of_unusable_ones() {
    let servers = BTreeMap::from(["a", "b"].map(|name| (name, Server::new(name))));
    servers["b"].controls.is_broken.store(true, Ordering::SeqCst);
    // Node c has no points, and node d has no service.
    let nodes = ["a", "b", "c", "d"].map(|name| match name {
        "c" => Node::new(name).points([]),
        _ => Node::new(name),
    });
    let ring = Ring::new(nodes).expect("different nodes");
    let key: Key = String::clone;
    let mut services: BTreeMap<_, _> = servers.into_iter().collect();
    services.insert("c", Server::new("c"));
    let mut balance = Balance::new(ring, services, key);
    let mut responses = Vec::new();
    for _ in 0..50 {
        assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())), "{balance:?}");
        responses.push(balance.call("hot".to_owned()));
    }
    assert_eq!(balance.loads().next(), Some((&"a", 50)));
}

#[test]
fn a_node_without_points_is_ignored() {
    let ring = Ring::new([Node::new("a").points([])]).expect("one node");
    let key: Key = String::clone;
    let mut balance = Balance::new(ring, [("a", Server::new("a"))], key);
    assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Err(BalanceError::NoNodes)));
}

#[tokio::test]
async fn failures_are_retried_on_the_next_replicas_up_to_the_limit() {
    for attempts in 1..=5 {
        let servers = servers();
        let mut balance = balance(servers.clone()).attempts(attempts);
        let order: Vec<&str> = balance.ring().replicas("key", 5).into_iter().copied().collect();
        // The first two replicas fail.
        servers[order[0]].fails();
        servers[order[1]].fails();
        let response = send(&mut balance, "key").await;
        let expected = match attempts {
            1 | 2 => Err(BalanceError::Node(format!("{} failed", order[attempts - 1]))),
            _ => Ok(order[2]),
        };
        assert_eq!(response, expected, "{attempts} attempts");
        for (position, name) in order.iter().enumerate() {
            let called = usize::from(position < attempts.min(3));
            assert_eq!(servers[name].calls(), called, "{attempts} attempts, {name}");
        }
        assert!(balance.loads().all(|(_, load)| load == 0));
    }
}

#[test]
fn a_retry_skips_a_node_that_was_not_ready() {
    let servers = servers();
    let mut balance = balance(servers.clone()).attempts(2);
    let order: Vec<&str> = balance.ring().replicas("key", 3).into_iter().copied().collect();
    servers[order[0]].fails();
    servers[order[1]].full(true);
    assert_eq!(is_ready(&mut balance, Waker::noop()), None);
    assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
    let response = pin!(balance.call("key".to_owned()));
    assert_eq!(poll(response), Poll::Ready(Ok(order[2])));
}

#[tokio::test]
async fn if_all_nodes_fail_each_is_tried_once_and_the_last_error_is_returned() {
    let servers = servers();
    servers.values().for_each(Server::fails);
    let mut balance = balance(servers.clone()).attempts(100);
    let order: Vec<&str> = balance.ring().replicas("key", 5).into_iter().copied().collect();
    let reason = format!("{} failed", order[4]);
    assert_eq!(send(&mut balance, "key").await, Err(BalanceError::Node(reason)));
    assert!(servers.values().all(|server| server.calls() == 1));
}

#[test]
fn a_retry_skips_full_nodes_or_waits_if_all_are_full() {
    let servers = servers();
    let mut balance = balance(servers.clone()).attempts(3);
    let order: Vec<&str> = balance.ring().replicas("key", 5).into_iter().copied().collect();
    servers[order[0]].fails();
    assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
    servers[order[1]].full(true);
    let response = pin!(balance.call("key".to_owned()));
    assert_eq!(poll(response), Poll::Ready(Ok(order[2])));

    // The balancer polls twice before it marks a node as busy.
    assert_eq!(is_ready(&mut balance, Waker::noop()), None);
    assert_eq!(is_ready(&mut balance, Waker::noop()), Some(Ok(())));
    order[2..].iter().for_each(|name| servers[name].full(true));
    let mut response = pin!(balance.call("key".to_owned()));
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let pending = response.as_mut().poll(&mut Context::from_waker(&waker));
    assert_eq!(pending, Poll::Pending);
    servers[order[1]].full(false);
    assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
    assert_eq!(poll(response), Poll::Ready(Ok(order[1])));
}

#[tokio::test]
async fn a_broken_node_is_passed_over_until_it_is_replaced() {
    let servers = servers();
    let mut balance = balance(servers.clone());
    let order: Vec<&str> = balance.ring().replicas("key", 2).into_iter().copied().collect();
    servers[order[0]].controls.is_broken.store(true, Ordering::SeqCst);
    assert_eq!(send(&mut balance, "key").await, Ok(order[1]));
    // A failed node is not polled again, even after it recovers.
    servers[order[0]].controls.is_broken.store(false, Ordering::SeqCst);
    assert_eq!(send(&mut balance, "key").await, Ok(order[1]));
    balance.insert(order[0], Server::new(order[0])).expect("it is in the ring");
    assert_eq!(send(&mut balance, "key").await, Ok(order[0]));
}

#[tokio::test]
async fn without_a_node_that_works_there_is_an_error_and_no_waiting() {
    let mut empty = balance(BTreeMap::<&str, Server>::new());
    assert_eq!(send(&mut empty, "key").await, Err(BalanceError::NoNodes));

    let weightless = Ring::new([Node::new("a").weight(0)]).expect("one node");
    let services = [("a", Server::new("a"))];
    let mut balance = Balance::new(weightless, services, String::clone as Key);
    assert_eq!(send(&mut balance, "key").await, Err(BalanceError::NoNodes));

    let server = Server::new("a");
    server.controls.is_broken.store(true, Ordering::SeqCst);
    let ring = Ring::new(["a"]).expect("one node");
    let mut balance = Balance::new(ring, [("a", server)], String::clone as Key);
    let broken = Err(BalanceError::Node("a is broken".to_owned()));
    assert_eq!(send(&mut balance, "key").await, broken);
    assert_eq!(send(&mut balance, "key").await, Err(BalanceError::NoNodes));
}

#[tokio::test]
async fn nodes_come_and_go_and_move_only_what_they_must() {
    let layer = BalanceLayer::new(Ring::new(NODES).expect("five nodes"), String::clone as Key);
    let mut balance = ServiceBuilder::new().layer(layer).service(servers());
    let mut before = BTreeMap::new();
    for key in keys(300) {
        let owner = send(&mut balance, &key).await.expect("it works");
        before.insert(key, owner);
    }
    balance.insert("f", Server::new("f")).expect("room for one more");
    let mut gained = 0;
    for (key, owner) in &before {
        let now = send(&mut balance, key).await.expect("it works");
        assert!(now == *owner || now == "f", "{key} from {owner} to {now}");
        gained += usize::from(now == "f");
    }
    assert!(gained > 10, "{gained} of 300");
    assert!(balance.remove(&"f").is_some());
    assert!(balance.remove(&"f").is_none());
    for (key, owner) in &before {
        assert_eq!(send(&mut balance, key).await, Ok(*owner));
    }
}
