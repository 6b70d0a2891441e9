//! Typed tasks, and the sagas whose steps are tasks or HTTP calls.
//!
//! No other crate of Rust knows the format of a task.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.

#[cfg(feature = "services")]
pub mod services;
pub mod tasks;
