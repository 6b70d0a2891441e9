//! The Raft consensus protocol.
//!
//! # The protocol in one page
//! Time is divided into **terms**, each with at most one **leader**. Servers start as
//! **followers**. A follower that receives nothing from a leader for an election timeout becomes a
//! **candidate**. It first runs a pre-vote. If a majority would vote for it, it increments its
//! term, votes for itself and requests real votes. A server votes once per term, for a candidate
//! whose log is at least as up to date as its own, and persists the vote before it responds. A
//! majority of votes elects the leader.
//!
//! The leader appends commands to its **log** and sends them to the followers, together with the id
//! of the preceding entry. A follower that lacks that entry responds with a hint about where the
//! logs may agree, and the leader backtracks. When an entry of the leader's own term is durable on
//! a majority, it and all earlier entries are **committed**: every later leader has them.
//!
//! # Where each rule is implemented
//! Files are in `replication` unless the table says otherwise.
//!
//! | rule | implemented in |
//! |---|---|
//! | a higher term is adopted, a lower one rejected (5.1) | `mod.rs`, `receive` |
//! | who gets a vote (5.2, 5.4.1) | `election.rs` here, `on_vote_request` |
//! | pre-vote (thesis 9.6) | `candidate.rs` |
//! | leader stickiness (thesis 4.2.3) | `mod.rs`, `has_live_leader` |
//! | the consistency check, conflicts (5.3) | `follower.rs`, `on_append` |
//! | only the current term commits by counting (5.4.2) | `election.rs` here, `may_commit` |
//! | flow control per follower | `progress.rs` |
//! | deduplication of forwarded proposals | `dedup.rs` |
//! | linearizable reads, ReadIndex (thesis 6.4) | `reads.rs` |
//! | lease reads, if enabled (thesis 6.4.1) | `lease.rs` |
//! | InstallSnapshot in chunks (7) | `snapshot.rs` |
//! | tracking of durable writes | `journal.rs` |
//! | CheckQuorum (thesis 6.2) | `leader.rs`, `check_quorum` |
//! | leadership transfer (thesis 3.10) | `leadership_transfer.rs` |
//! | leadership transfer on a disk stall | `disk_stall.rs` |
//! | membership changes (6, thesis chapter 4) | `membership.rs` |
//! | the witness, a voter without commands | `witness.rs` |
//!
//! # Raft's terms in this crate
//! The replication code is shared with Multi-Paxos, so it uses names that fit both protocols.
//!
//! | Raft | here |
//! |---|---|
//! | `currentTerm` and `votedFor` | the *promise*, a `Ballot { round: term, node: vote }` |
//! | the term of a message | its *epoch*, a `Ballot` without a node |
//! | the term of an entry | `LogId::ballot`: the term and its leader |
//! | persisting term and vote | `Record::Promise` |
//! | `lastIncludedIndex`, `lastIncludedTerm` | `begin`, a `LogId` |
//! | `matchIndex`, `nextIndex` | `Progress::matched`, `Progress::next` |
//! | election quorum, commit quorum | `is_phase_one_quorum`, `is_phase_two_quorum` |

mod election;

use crate::replication::{self, Machine};

pub use crate::replication::{AppendOutcome, Bug, Options};
pub use election::{ElectionMessage, RaftRules};

/// A Raft server.
pub type Raft = Machine<RaftRules>;
/// A message between Raft servers.
pub type Message = replication::Message<RaftRules>;
