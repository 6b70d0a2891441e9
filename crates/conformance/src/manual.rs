//! Compiles the Rust samples of the manual. `test_manual.py` checks that no page is missing.

#![allow(unexpected_cfgs, reason = "only the soak passes `released_manual` to rustdoc")]
#![allow(
    rustdoc::invalid_codeblock_attributes,
    reason = "the samples in other languages have titles for the site"
)]

#[doc = include_str!("../../../README.md")]
struct Readme;

#[doc = include_str!("../../../docs/guides/jobs.md")]
struct GuidesJobs;

#[doc = include_str!("../../../docs/guides/locks.md")]
struct GuidesLocks;

#[doc = include_str!("../../../docs/guides/queues.md")]
struct GuidesQueues;

#[doc = include_str!("../../../docs/guides/rust-tasks.md")]
struct GuidesRustTasks;

#[doc = include_str!("../../../docs/guides/schedules.md")]
struct GuidesSchedules;

#[doc = include_str!("../../../docs/guides/sagas.md")]
struct GuidesSagas;

#[doc = include_str!("../../../docs/guides/replication.md")]
struct GuidesReplication;

#[doc = include_str!("../../../docs/reference/replication.md")]
struct ReferenceReplication;

#[doc = include_str!("../../../docs/guides/workers.md")]
struct GuidesWorkers;

/// A soak runs the samples of the last release too.
#[cfg(released_manual)]
#[doc = include_str!(env!("ALTHING_RELEASED_MANUAL"))]
struct Released;
