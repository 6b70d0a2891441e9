//! Queues, the one worker, and its other sources: jobs and schedules.
//!
//! Every delivery has a fencing token. Jobs and schedules use only queues, keys and locks, so they
//! know no engine.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.

#[cfg(feature = "jobs")]
pub mod jobs;
mod machine;
pub mod queue;
#[cfg(feature = "schedules")]
pub mod schedule;
pub mod work;
