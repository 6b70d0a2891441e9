//! Checks the metrics that the library records.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use althing::Althing;
use althing::engine::Lease;
use althing::queue::Message;
use metrics::{
    Counter, CounterFn, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};

/// The number of recorded values per metric, by name and labels.
#[derive(Clone, Debug, Default)]
struct Counts(Arc<Mutex<BTreeMap<String, Arc<Count>>>>);

#[derive(Debug, Default)]
struct Count(AtomicU64);

impl HistogramFn for Count {
    fn record(&self, _value: f64) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl CounterFn for Count {
    fn increment(&self, value: u64) {
        self.0.fetch_add(value, Ordering::Relaxed);
    }

    fn absolute(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }
}

impl Counts {
    fn of(&self, key: &Key) -> Arc<Count> {
        let labels: Vec<&str> = key.labels().map(metrics::Label::value).collect();
        let name = format!("{} {}", key.name(), labels.join(" "));
        self.0.lock().expect("the mutex is not poisoned").entry(name).or_default().clone()
    }
}

impl Recorder for Counts {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.of(key))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.of(key))
    }
}

#[tokio::test]
async fn waits_and_holds_are_measured_by_kind_and_outcome() {
    let counts = Counts::default();
    let _recording = metrics::set_default_local_recorder(&counts);
    let althing = Althing::connect("mem:metrics").await.expect("memory");
    for _ in 0..2 {
        let guard = althing.lock("job").acquire().await.expect("the lock is free");
        assert!(althing.lock("job").try_acquire().await.expect("a response").is_none());
        guard.release().await.expect("the lock was held");
    }
    drop(althing.group("workers").join("ann").await.expect("joining never blocks"));
    // The lease is revoked, and only the release notices the loss.
    let guard = althing.lock("job").acquire().await.expect("the lock is free");
    let lease = Lease { id: guard.lease().into(), ttl: Duration::ZERO };
    althing.engine().revoke(&lease).await.expect("memory");
    assert!(guard.release().await.is_err_and(|error| error.is_lost()));
    let counts = counts.0.lock().expect("the mutex is not poisoned");
    let recorded: Vec<(&str, u64)> =
        counts.iter().map(|(name, count)| (&**name, count.0.load(Ordering::Relaxed))).collect();
    assert_eq!(
        recorded,
        [
            ("althing_hold_seconds group", 1),
            ("althing_hold_seconds lock", 3),
            ("althing_losses_total lock", 1),
            ("althing_wait_seconds group held", 1),
            ("althing_wait_seconds lock busy", 2),
            ("althing_wait_seconds lock held", 3),
        ]
    );
}

#[tokio::test]
async fn expired_messages_are_claimed_in_batches() {
    let counts = Counts::default();
    let _recording = metrics::set_default_local_recorder(&counts);
    let althing = Althing::connect("mem:expired").await.expect("memory");
    let queue = althing.queue("mail");
    let expired = (0..200).map(|_| Message::new("").expires_in(Duration::ZERO));
    queue.send_all(expired.chain(["alive".into()])).await.expect("memory");
    let consumer = queue.consumer().start().await.expect("memory");
    assert_eq!(consumer.receive().await.expect("memory").body(), b"alive");

    let counts = counts.0.lock().expect("the mutex is not poisoned");
    let is_claim = |name: &str| name.contains("operation.duration") && name.contains("receive");
    let (_, claims) = counts.iter().find(|(name, _)| is_claim(name)).expect("claims are timed");
    let claims = claims.0.load(Ordering::Relaxed);
    assert!(claims < 100, "{claims} claims");
}
