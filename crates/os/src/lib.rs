//! What differs between Linux and macOS. The other crates call this, and never ask for the system.
//!
//! It serves only Althing's own crates, and can change in any release.

pub mod disk;
pub mod files;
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

/// What starts the path of a Unix socket that only the processes of this machine look for. An
/// abstract name of Linux needs no disk, and goes with its process.
pub const LOCAL_SOCKET_PREFIX: &str = if cfg!(target_os = "linux") { "\0" } else { "/tmp/" };

/// Returns the name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
