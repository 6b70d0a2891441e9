//! Typed tasks with their records and flows, and the sagas whose steps are tasks or HTTP calls.
//!
//! No other crate of Rust knows the format of a task.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.
//!
//! # Reading this crate
//!
//! In `tasks`, `envelope.rs` has the parts of a message, and `registry.rs` admits it or leaves it
//! to another worker. Every attempt ends in `attempts.rs`. From there, `followed.rs` writes a
//! `record.rs` and moves a `flow` on, and `tracking` reads both.
//!
//! In `services`,
//! `record.rs` is the stored state of a saga, and `attempts.rs` has the rules for retries.
//! `turn.rs` handles the message that drives it, and `sweep.rs` replaces a missing one. `store.rs`
//! moves finished records aside. A task answers through `tasks/step.rs`.

mod batcher;
#[cfg(feature = "services")]
pub mod services;
pub mod tasks;
