//! Throughput and latency percentiles of a repeated operation.

use std::time::Duration;

/// Operations per second, and the median and 99th-percentile latency.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct LatencyStats {
    pub(crate) per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
}

impl LatencyStats {
    /// Computes the results from the latencies. Returns `None` if there are none.
    pub(crate) fn new(mut times: Vec<Duration>, elapsed: Duration) -> Option<Self> {
        times.sort_unstable();
        let rank = |percent: usize| (times.len() * percent).div_ceil(100).saturating_sub(1);
        let at = |percent| times.get(rank(percent)).map(|time| time.as_secs_f64() * 1e6);
        let per_second = times.len() as f64 / elapsed.as_secs_f64();
        Some(Self { per_second, p50_us: at(50)?, p99_us: at(99)? })
    }

    /// Returns the median of each field over several runs.
    pub(crate) fn median(runs: &[Self]) -> Option<Self> {
        let of = |figure: fn(&Self) -> f64| {
            let mut values: Vec<f64> = runs.iter().map(figure).collect();
            values.sort_unstable_by(f64::total_cmp);
            values.get(values.len() / 2).copied()
        };
        Some(Self {
            per_second: of(|run| run.per_second)?,
            p50_us: of(|run| run.p50_us)?,
            p99_us: of(|run| run.p99_us)?,
        })
    }
}
