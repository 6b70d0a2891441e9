//! What differs between Linux and macOS. The other crates call this, and never ask for the system.
//!
//! It serves only Althing's own crates, and can change in any release.

pub mod disk;
#[cfg(any(test, feature = "process"))]
pub mod process;
#[cfg(feature = "socket")]
pub mod socket;

use rustix::time::ClockId;

/// The monotonic clock that keeps running while the machine is suspended.
pub const CONTINUOUS_CLOCK: ClockId = cfg_select! {
    target_os = "linux" => ClockId::Boottime,
    _ => ClockId::Monotonic,
};

/// The program that opens a URL in the user's browser.
pub const URL_OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
