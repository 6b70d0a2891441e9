//! The conformance suite for Althing engines. It checks mutual exclusion and fencing tokens, also
//! when a holder crashes, a server restarts or the network stalls.
//!
//! To test your own engine, add a test with `harness = false` whose `main` calls [`run`]:
//!
//! ```no_run
//! use althing_conformance::{Deployment, run};
//!
//! fn main() -> std::process::ExitCode {
//!     run(|| Some(Deployment::local("mem:")))
//! }
//! ```
//!
//! An engine declares unsupported features in its [guarantees](althing::engine::Guarantees). The
//! suite then checks that it rejects them.

#[cfg(feature = "servers")]
pub mod bank;
mod cases;
mod context;
mod deployment;
pub mod dumps;
mod faulty_engine;
mod holder;
#[cfg(doctest)]
mod manual;
mod model;
mod operator;
#[cfg(feature = "servers")]
pub mod orders;
mod proxy;
pub mod queue;
mod runner;
pub mod servers;
pub mod suite;
mod table;
mod wait;

pub use althing_testbed::{Node, TEST_TIMEOUT, free_port};
pub use cases::outlast_connections_that_hang;
pub use context::{CaseContext, connect};
pub use deployment::Deployment;
pub use proxy::Proxy;
pub use runner::{run, run_on_each, run_on_setups};
pub use wait::{eventually, output_lines, retry};
