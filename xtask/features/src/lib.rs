//! Depends on what the tests of the other crates depend on.
//!
//! Cargo picks the features of a dependency for the whole workspace, but counts those of tests only
//! when it builds tests. Without this crate, `cargo test` would compile again most of what `cargo
//! run` has compiled. `cargo run` does not compile this crate.
