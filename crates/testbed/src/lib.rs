//! Starts real servers on loopback for tests and benchmarks.
//!
//! - [`Member`] assigns ports and builds the command line of an Althing or etcd cluster member.
//! - [`Node`] runs a server with a log file, and can kill, pause and restart it.
//! - [`Process`] is any child process that must not outlive its test.
//! - [`needs`] lists the programs that tests use, and finds them.

mod command;
mod disk;
mod member;
pub mod needs;
mod node;
mod port;
mod process;

use std::path::PathBuf;
use std::time::Duration;

pub use command::{clean_command, without_package_variables};
pub use disk::SmallDisk;
pub use member::Member;
pub use needs::{is_soak, need, program};
pub use node::Node;
pub use port::{free_port, free_port_with_bus};
pub use process::Process;

/// Maximum wait for an event that a test expects. It is long enough for a slow, busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the path of an example that was built with this test.
///
/// # Panics
/// It was not built.
pub fn example(name: &str) -> PathBuf {
    let example = profile_folder().join("examples").join(name);
    assert!(example.exists(), "run `cargo build --example {name}` first");
    example
}

/// Returns the folder that has the programs of the running test's build, such as `target/debug`.
///
/// # Panics
/// The running program is in no such folder.
pub fn profile_folder() -> PathBuf {
    find_profile_folder().expect("this program is in cargo's target folder")
}

/// The depth of a test in that folder differs between versions of cargo, but its lock file stays.
fn find_profile_folder() -> Option<PathBuf> {
    let running = std::env::current_exe().ok()?;
    let folder = running.ancestors().find(|folder| folder.join(".cargo-lock").exists())?;
    Some(folder.to_owned())
}
