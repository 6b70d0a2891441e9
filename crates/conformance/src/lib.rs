//! The suite that every engine of Althing must pass: what a lock is, what a token is, and what
//! happens when a holder dies, a server restarts or the network between them stands still.
//!
//! For an engine of your own, make a test without a harness of its own (`harness = false`) whose
//! `main` is [`run`]:
//!
//! ```no_run
//! use althing_conformance::{Deployment, run};
//!
//! fn main() -> std::process::ExitCode {
//!     run(|| Some(Deployment::local("mem:")))
//! }
//! ```
//!
//! What an engine cannot do it declares in its
//! [guarantees](althing::engine::Guarantees); the suite then checks that it is refused.

pub mod bank;
mod between;
mod cases;
mod deployment;
mod holder;
mod proxy;
mod runner;
pub mod servers;
mod site;
mod table;

pub use althing_testbed::{Node, TEST_TIMEOUT, free_port};
pub use cases::outlast_connections_that_hang;
pub use deployment::Deployment;
pub use proxy::Proxy;
pub use runner::run;
pub use site::{Site, connect};

use std::time::Duration;

/// The former name of [`TEST_TIMEOUT`].
#[deprecated(since = "0.1.0", note = "use `TEST_TIMEOUT`")]
pub const PATIENCE: Duration = TEST_TIMEOUT;

/// The programs in the README of the whole project.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;
