//! Typed tasks, and the sagas whose steps are tasks or HTTP calls.
//!
//! No other crate of Rust knows the format of a task.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.
//!
//! # Reading this crate
//!
//! `tasks/registry.rs` applies a task's own rules, or postpones an unknown one. In `services`,
//! `record.rs` is the stored state of a saga, and `attempts.rs` has the rules for retries.
//! `turn.rs` handles the message that drives it, and `sweep.rs` replaces a missing one. `store.rs`
//! moves finished records aside. A task answers through `tasks/step.rs`.

#[cfg(feature = "services")]
pub mod services;
pub mod tasks;
