//! Starts real servers on loopback for tests and benchmarks.
//!
//! - [`Member`] assigns ports and builds the command line of an Althing or etcd cluster member.
//! - [`Node`] runs a server with a log file, and can kill, pause and restart it.
//! - [`Process`] is any child process that must not outlive its test.
//! - [`tool`] and [`skip`] report a test that cannot run on this machine.
//! - [`etcd_3_7`], [`kafka`] and their like find what `cargo xtask test` installs.

mod disk;
mod member;
mod node;
mod port;
mod process;
mod tools;

use std::time::Duration;

pub use disk::SmallDisk;
pub use member::{Member, althing_command};
pub use node::Node;
pub use port::free_port;
pub use process::Process;
pub use tools::{
    etcd_3_5, etcd_3_6, etcd_3_7, jetcd, kafka, kubernetes, lab_page, mysql, nats, nats_current,
    other_althing, rabbitmq, skip, test_binary_name, tool, valkey,
};

/// Maximum wait for an event that a test expects. It is long enough for a slow, busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);
