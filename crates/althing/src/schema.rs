//! The tables and routines on PostgreSQL and MySQL, as a script for an administrator.
//!
//! A client creates and upgrades them by itself if its user may.

pub use althing_engines::migrations::{Part, script};
pub use althing_engines::outbox::Dialect;

// For the tests, which run migrations that no release has.
#[doc(hidden)]
pub use althing_engines::migrations::{Migration, Series};
