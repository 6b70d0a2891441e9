//! Counters, gauges and histograms. Any thread can update them in a few nanoseconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use althing_core::NodeId;
use parking_lot::Mutex;

use crate::runtime::slowness::Slowness;

/// What the runtime measures. The host keeps the values among its own metrics.
pub struct Instruments<'a> {
    pub leader_changes_seen: &'a Counter,
    pub proposals_pending: &'a Gauge,
    pub proposals_failed: &'a Counter,
    pub wal_fsync: &'a Histogram,
    pub slow_syncs: &'a Slowness,
    pub round_trips: &'a RoundTripHistograms,
    pub peers: &'a PeerTrafficCounters,
}

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A gauge: a value that can increase and decrease.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds one.
    pub fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Subtracts one.
    pub fn decrement(&self) {
        self.0.fetch_sub(1, Relaxed);
    }

    /// Sets the value to `count`.
    pub fn set(&self, count: i64) {
        self.0.store(count, Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// A histogram of durations. The bucket bounds double from 16 microseconds to 8.4 seconds, followed
/// by an unbounded bucket.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; Self::BUCKET_COUNT],
    nanoseconds: AtomicU64,
}

impl Histogram {
    const BUCKET_COUNT: usize = 21;
    const FIRST_BOUND_LOG2_MICROSECONDS: u32 = 4;

    /// Records one duration.
    pub fn observe(&self, duration: Duration) {
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.buckets[Self::bucket_index(nanoseconds)].fetch_add(1, Relaxed);
        self.nanoseconds.fetch_add(nanoseconds, Relaxed);
    }

    /// Returns the sum of all durations in seconds.
    pub fn sum(&self) -> f64 {
        Duration::from_nanos(self.nanoseconds.load(Relaxed)).as_secs_f64()
    }

    /// Returns the upper bound in seconds and the non-cumulative count of each bucket. The last
    /// bound is infinite.
    pub fn buckets(&self) -> [(f64, u64); Self::BUCKET_COUNT] {
        std::array::from_fn(|bucket| {
            let bound = if bucket + 1 == Self::BUCKET_COUNT {
                f64::INFINITY
            } else {
                Duration::from_micros(1 << (bucket as u32 + Self::FIRST_BOUND_LOG2_MICROSECONDS))
                    .as_secs_f64()
            };
            (bound, self.buckets[bucket].load(Relaxed))
        })
    }

    fn bucket_index(nanoseconds: u64) -> usize {
        let microseconds = nanoseconds.div_ceil(1000);
        // The number of bits of `microseconds - 1` is the exponent of the next power of two.
        let exponent = u64::BITS - microseconds.saturating_sub(1).leading_zeros();
        let bucket = exponent.saturating_sub(Self::FIRST_BOUND_LOG2_MICROSECONDS) as usize;
        bucket.min(Self::BUCKET_COUNT - 1)
    }
}

/// A histogram of round-trip times for each peer.
#[derive(Debug, Default)]
pub struct RoundTripHistograms(Mutex<BTreeMap<NodeId, Histogram>>);

impl RoundTripHistograms {
    /// Records one round trip to `peer`.
    pub fn observe(&self, peer: NodeId, duration: Duration) {
        self.0.lock().entry(peer).or_default().observe(duration);
    }

    /// Drops the histograms of the peers for which `is_kept` returns `false`.
    pub fn retain(&self, mut is_kept: impl FnMut(NodeId) -> bool) {
        self.0.lock().retain(|peer, _| is_kept(*peer));
    }

    /// Calls `visit` with each peer's histogram, and stops at the first error.
    pub fn visit<E>(
        &self,
        mut visit: impl FnMut(NodeId, &Histogram) -> Result<(), E>,
    ) -> Result<(), E> {
        self.0.lock().iter().try_for_each(|(peer, durations)| visit(*peer, durations))
    }
}

/// The traffic between this node and one peer.
#[derive(Debug, Default)]
pub struct PeerTraffic {
    /// Bytes of the frames sent to the peer.
    pub sent_bytes: Counter,
    /// Bytes of the frames received from the peer.
    pub received_bytes: Counter,
    /// Number of dropped messages and failed attempts to connect. A follower sends nothing to a
    /// disconnected peer, so only the attempts show that the peer is down.
    pub send_failures: Counter,
    /// Number of established outbound connections: 0 or 1.
    pub connections: Gauge,
}

/// The traffic of each peer. Connections keep their entry, so counting takes no lock.
#[derive(Debug, Default)]
pub struct PeerTrafficCounters(Mutex<BTreeMap<NodeId, Arc<PeerTraffic>>>);

impl PeerTrafficCounters {
    /// Returns the counters of `peer`. Forgets other peers whose counters are no longer held, so
    /// the limits on connections also bound this map.
    pub fn of(&self, peer: NodeId) -> Arc<PeerTraffic> {
        let mut peers = self.0.lock();
        let traffic = Arc::clone(peers.entry(peer).or_default());
        peers.retain(|_, traffic| Arc::strong_count(traffic) > 1);
        traffic
    }

    /// Returns the counters of all peers, sorted by ID.
    pub fn all(&self) -> Vec<(NodeId, Arc<PeerTraffic>)> {
        let peers = self.0.lock();
        peers.iter().map(|(peer, traffic)| (*peer, Arc::clone(traffic))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_falls_into_the_first_bucket_whose_bound_it_does_not_pass() {
        let cases = [
            (Duration::ZERO, 0),
            (Duration::from_micros(16), 0),
            (Duration::from_nanos(16_001), 1),
            (Duration::from_micros(32), 1),
            (Duration::from_micros(33), 2),
            (Duration::from_micros(1 << 23), 19),
            (Duration::from_micros((1 << 23) + 1), 20),
            (Duration::MAX, 20),
        ];
        for (duration, wanted) in cases {
            let durations = Histogram::default();
            durations.observe(duration);
            let buckets = durations.buckets();
            let found = buckets.iter().position(|(_, count)| *count == 1);
            assert_eq!(found, Some(wanted), "{duration:?}");
            assert!(duration.as_secs_f64() <= buckets[wanted].0, "{duration:?}");
        }
    }

    #[test]
    fn durations_add_up() {
        let durations = Histogram::default();
        durations.observe(Duration::from_millis(3));
        durations.observe(Duration::from_millis(5));
        assert!((durations.sum() - 0.008).abs() < 1e-9);
        assert_eq!(durations.buckets().iter().map(|(_, count)| count).sum::<u64>(), 2);
    }
}
