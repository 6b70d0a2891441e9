//! Paxos, in the terms of Leslie Lamport's *Paxos Made Simple* (2001), here "the paper".
//!
//! [`synod`] is single-decree Paxos, with CASPaxos on top, and is usable on its own. [`MultiPaxos`]
//! replicates a log.
//!
//! # Multi-Paxos in one page
//! Every log index is one Paxos instance (section 3 of the paper), and all instances share their
//! ballots. A candidate picks a **ballot** above all that it knows and requests promises for all
//! indexes together, so **phase 1** runs once per leadership. An acceptor that promises rejects all
//! lower ballots from then on, and reports the entries that it has accepted. A **quorum** of
//! promises elects the candidate *even if its log is behind*, because it learns the missing entries
//! from the promises. The new leader proposes those entries again under its own ballot, appends a
//! no-op entry and then accepts client proposals. An entry is chosen once a quorum has **accepted**
//! it under one ballot.
//!
//! # How this implementation works
//! An entry's id holds the ballot that proposed it *first*, and does not change when the entry is
//! proposed again. So the id determines the content, and a follower that already has an entry does
//! not rewrite it. It writes one small [`Accept`](althing_core::Record::Accept) record, which marks
//! all entries up to an index as accepted under the new ballot.
//!
//! Acceptors accept entries in index order. As a result:
//! - **Logs have no gaps**, so a leader has none to fill. There is one no-op entry at the start of
//!   each leadership.
//! - A follower that replaces an entry also drops all later ones. They could only have been chosen
//!   together with the replaced entry, and then the leader would have found both in phase 1. For
//!   the same reason, the entries after a received snapshot are kept only if the log contains the
//!   snapshot's last entry.
//! - After an acceptor's log diverges from the recovered entries, the rest of it is ignored
//!   regardless of its ballots. See `recover_entries` in `phase_one.rs`.
//! - Raft's Log Matching property holds, so both protocols share the replication code.
//!
//! # Where each rule is implemented
//! "Parliament" is *The Part-Time Parliament* (1998), and "Live" is *Paxos Made Live* (2007). Files
//! marked with r are in `replication`. The others are in this module.
//!
//! | rule | implemented in |
//! |---|---|
//! | ballots are unique: a round and a node (2.5) | `core::Ballot` |
//! | a ballot is never reused, even after a restart (2.5) | `phase_one.rs`, `prepare` |
//! | a durable promise rejects lower ballots (2.2, P1a; 2.5) | r `mod.rs`, `become_follower` |
//! | one phase 1 for all indexes (3) | `phase_one.rs` |
//! | the highest accepted ballot wins (2.2, P2c) | `phase_one.rs`, `recover_entries` |
//! | a large promise is sent in parts | `phase_one.rs`, `send_promise_part` |
//! | accepting entries again (2.2, phase 2) | `rules.rs`, `accept_through` |
//! | chosen: accepted by a quorum under one ballot (2.2) | `rules.rs`, `may_commit` |
//! | no gaps, the no-op entry (3) | r `leader.rs`, `become_leader` |
//! | only phase 1 and phase 2 quorums must intersect (*Flexible Paxos*) | `core::Quorum` |
//! | membership changes (3; Parliament 3.3) | r `membership.rs`, `finish_phase_one` here |
//! | promises and acceptances survive a restart (2.5) | r `journal.rs` |
//! | snapshots and catch-up (Live 5.5) | r `snapshot.rs` |
//! | a live leader is not preempted (Live 4.2) | r `mod.rs`, `has_live_leader` |
//! | leadership transfer on a disk stall | r `disk_stall.rs` |
//! | random backoff after preemption (2.4) | r `mod.rs`, `become_follower` |
//! | pre-vote | `phase_one.rs`, `grants_pre_vote` |
//! | linearizable reads without a lease | r `reads.rs` |
//! | lease reads, if enabled (Live 5.2) | r `lease.rs` |
//! | the witness, a voter without commands | r `witness.rs`, `finish_phase_one` here |

mod message;
mod phase_one;
mod rules;
pub mod synod;

use crate::replication::{self, Machine};

pub use crate::replication::{Bug, Options};
pub use message::{ElectionMessage, LogSummary, Promise};
pub use phase_one::{CandidatePhase, ReceivedPromise};
pub use rules::PaxosRules;

/// A Multi-Paxos server: proposer, acceptor and learner in one.
pub type MultiPaxos = Machine<PaxosRules>;
/// A message between Multi-Paxos servers.
pub type Message = replication::Message<PaxosRules>;
