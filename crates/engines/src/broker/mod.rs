//! What the engines for message brokers share. A broker has queues, but no locks and no keys.

mod engine;
mod envelope;
#[cfg(any(feature = "kafka", feature = "nats"))]
pub(crate) mod ledger;
mod window;

pub(crate) use engine::engine;
pub(crate) use envelope::Envelope;
pub(crate) use window::{Entry, Window};

use std::time::{Duration, SystemTime};

/// Maximum wait for a broker's response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Why no broker stores results.
pub(crate) const NO_RESULTS: &str = "a broker does not keep finished messages";

/// Returns the wall-clock time in milliseconds. Brokers do not tell their time, so due times
/// depend on the clocks of the clients.
pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// Returns the value of [`now_ms`] that is at least `delay` ahead, or zero without a delay.
pub(crate) fn after(delay: Duration) -> u64 {
    if delay.is_zero() { 0 } else { now_ms() + delay.as_millis() as u64 + 1 }
}

/// Returns the FNV-1a hash, which is the same in every process and version.
pub(crate) fn hash(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}
