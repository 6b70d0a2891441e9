//! Compiles the Rust samples of the manual. `test_manual.py` checks that no page is missing.

#[doc = include_str!("../../../README.md")]
struct Readme;

#[doc = include_str!("../../../docs/guides/elections.md")]
struct GuidesElections;

#[doc = include_str!("../../../docs/guides/engines.md")]
struct GuidesEngines;

#[doc = include_str!("../../../docs/guides/gossip.md")]
struct GuidesGossip;

#[doc = include_str!("../../../docs/guides/jobs.md")]
struct GuidesJobs;

#[doc = include_str!("../../../docs/guides/keys.md")]
struct GuidesKeys;

#[doc = include_str!("../../../docs/guides/locks.md")]
struct GuidesLocks;

#[doc = include_str!("../../../docs/guides/outbox.md")]
struct GuidesOutbox;

#[doc = include_str!("../../../docs/guides/queues.md")]
struct GuidesQueues;

#[doc = include_str!("../../../docs/guides/ring.md")]
struct GuidesRing;

#[cfg(feature = "sqlx")]
#[doc = include_str!("../../../docs/guides/rust-tasks.md")]
struct GuidesRustTasks;

#[doc = include_str!("../../../docs/guides/schedules.md")]
struct GuidesSchedules;

#[doc = include_str!("../../../docs/guides/share.md")]
struct GuidesShare;

#[cfg(feature = "sqlx")]
#[doc = include_str!("../../../docs/guides/sagas.md")]
struct GuidesSagas;

#[doc = include_str!("../../../docs/guides/replication.md")]
struct GuidesReplication;

#[doc = include_str!("../../../docs/reference/replication.md")]
struct ReferenceReplication;

#[doc = include_str!("../../../docs/guides/transactions.md")]
struct GuidesTransactions;

#[doc = include_str!("../../../docs/guides/workers.md")]
struct GuidesWorkers;

#[doc = include_str!("../../../docs/reference/locks.md")]
struct ReferenceLocks;

#[doc = include_str!("../../../docs/reference/outbox.md")]
struct ReferenceOutbox;
