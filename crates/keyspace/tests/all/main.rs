//! The tests of the keyspace through its public API.

mod codec;
mod model;
mod rules;
mod snapshots;
