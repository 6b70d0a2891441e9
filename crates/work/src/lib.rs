//! Queues, the one worker, and its other sources: jobs and schedules.
//!
//! Every delivery has a fencing token. Jobs and schedules use only queues, keys and locks, so they
//! know no engine.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.
//!
//! # Reading this crate
//!
//! `queue/tasks.rs` batches claims and outcomes for all engines, and `pace.rs` beside it has the
//! rate limit. A job begins in `jobs/submit.rs`. Each source passes an attempt through the same
//! steps:
//!
//! 1. It offers work with its lease and a slot: `work/consuming.rs`, `jobs/worker.rs` or
//!    `schedule/running.rs`.
//! 2. `Run::serve` in `work/run.rs` starts each offer until the worker drains or stops, and keeps
//!    the worker in the roster.
//! 3. `Run::supervise` runs the handler in its span, and catches a panic. A lost lease, the time
//!    limit or the end of the grace raises the attempt's `Interrupt`. A front end only passes that
//!    on, as SIGTERM, an exception or a cancellation.
//! 4. The source stores the `Finish`. The record of a failed or long attempt follows the message's
//!    stored headers.
//!
//! `docs/reference/workers.md` has the rules, and the table in `README.md` drives
//! `crates/python/tests/test_workers.py`.

#[cfg(feature = "jobs")]
pub mod jobs;
pub mod queue;
#[cfg(feature = "schedules")]
pub mod schedule;
pub mod work;
