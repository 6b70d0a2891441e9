//! The replication messages that both protocols share.

use std::fmt;

use althing_core::{Ballot, Entry, Index, LogId};

use super::Protocol;
use crate::{Chunk, Proposal, ProposalId, ProposeError, ReadId};

/// A message between servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<P: Protocol> {
    /// The sender's current epoch.
    pub epoch: Ballot,
    /// The message's type and content.
    pub body: Body<P>,
}

/// The message types, each documented with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body<P: Protocol> {
    /// Voter → pre-candidate: the response to the protocol's pre-vote request.
    PreVoteReply {
        /// Whether the sender would support the candidate.
        granted: bool,
    },
    /// Candidate ↔ voter: a protocol-specific election message.
    ElectionMessage(P::ElectionMessage),
    /// Leader → follower: entries to append (AppendEntries, section 5.3 of the paper). Without
    /// entries it is a heartbeat or a probe.
    Append {
        /// The entry that comes right before `entries`; zero at the beginning of the log.
        previous: LogId,
        /// Contiguous entries after `previous`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
        /// The latest read confirmation round. The response echoes it.
        round: u64,
    },
    /// Follower → leader: the response to `Append`, and to the last chunk of a snapshot.
    AppendReply {
        /// The highest read confirmation round being acknowledged.
        round: u64,
        /// The lease promise: the sender does not vote for this many milliseconds of its clock
        /// after it received `round`.
        no_vote_for: u32,
        /// The result of the consistency check.
        outcome: AppendOutcome,
    },
    /// Leader → follower: advances the commit index. It has no response, because the next `Append`
    /// makes up for a lost one.
    Commit {
        /// The last committed entry.
        commit: LogId,
    },
    /// Leader → follower: a chunk of the snapshot that replaces compacted entries (InstallSnapshot,
    /// section 7 of the paper).
    Snapshot(Chunk),
    /// Follower → leader: requests the next snapshot chunk.
    SnapshotReply {
        /// The last entry that the snapshot covers.
        snapshot: LogId,
        /// The byte offset of the next chunk. Zero restarts the transfer.
        offset: u64,
    },
    /// Leader → up-to-date follower: start an election now (section 3.10 of the thesis).
    TimeoutNow,
    /// Member → removed node: the receiver's removal is committed and permanent.
    Removed,
    /// Follower → leader: forwarded proposals, valid only in this epoch. A leader of a later epoch
    /// drops them.
    Propose {
        /// The commands, with the sender's proposal ids.
        proposals: Vec<Proposal>,
    },
    /// Leader → follower: these forwarded proposals are not in the log and never will be.
    Refuse {
        /// The rejected proposals.
        ids: Vec<ProposalId>,
        /// The reason for the rejection.
        reason: ProposeError,
    },
    /// Follower → leader: a ReadIndex request (section 6.4 of the thesis).
    Read {
        /// The follower's id for this read.
        id: ReadId,
    },
    /// Leader → follower: leadership is confirmed. Serve the read after applying `index`.
    ReadReply {
        /// The id from the request.
        id: ReadId,
        /// The read index.
        index: Index,
    },
}

/// The result of an `Append` on a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The follower's log durably matches the leader's up to `matched`.
    Accepted {
        /// The follower's match index.
        matched: Index,
    },
    /// The follower lacks the `previous` entry of the request.
    Rejected {
        /// The request's previous index, which lets the leader detect stale rejections.
        previous: Index,
        /// The follower's last entry that may match the leader's log.
        hint: LogId,
    },
}

impl fmt::Display for AppendOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted { matched } => write!(f, "accepted matched={matched}"),
            Self::Rejected { previous, hint } => {
                write!(f, "rejected previous={previous} hint={hint}")
            }
        }
    }
}

impl<P: Protocol> fmt::Display for Message<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{} {}", P::EPOCH_PREFIX, self.epoch, self.body)
    }
}

impl<P: Protocol> fmt::Display for Body<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PreVoteReply { granted } => write!(f, "PreVoteReply granted={granted}"),
            Self::ElectionMessage(election) => election.fmt(f),
            Self::Append { previous, entries, commit, round } => {
                write!(f, "Append previous={previous} entries=[")?;
                for (position, entry) in entries.iter().enumerate() {
                    let space = if position == 0 { "" } else { " " };
                    write!(f, "{space}{}", entry.id)?;
                }
                write!(f, "] commit={commit} round={round}")
            }
            Self::AppendReply { round, no_vote_for, outcome } => {
                write!(f, "AppendReply {outcome} round={round}")?;
                if *no_vote_for > 0 { write!(f, " no-vote-for={no_vote_for}ms") } else { Ok(()) }
            }
            Self::Commit { commit } => write!(f, "Commit {commit}"),
            Self::Snapshot(chunk) => {
                let Chunk { snapshot, offset, data, last } = chunk;
                write!(f, "Snapshot {snapshot} offset={offset} bytes={} last={last}", data.len())
            }
            Self::SnapshotReply { snapshot, offset } => {
                write!(f, "SnapshotReply {snapshot} offset={offset}")
            }
            Self::TimeoutNow => f.write_str("TimeoutNow"),
            Self::Removed => f.write_str("Removed"),
            Self::Propose { proposals } => {
                write!(f, "Propose {}", DisplayIds(proposals.iter().map(|p| p.id)))
            }
            Self::Refuse { ids, reason } => {
                write!(f, "Refuse {} {reason:?}", DisplayIds(ids.iter().copied()))
            }
            Self::Read { id } => write!(f, "Read {}", id.0),
            Self::ReadReply { id, index } => write!(f, "ReadReply {} index={index}", id.0),
        }
    }
}

struct DisplayIds<I>(I);

impl<I: Iterator<Item = ProposalId> + Clone> fmt::Display for DisplayIds<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (position, id) in self.0.clone().enumerate() {
            let space = if position == 0 { "" } else { " " };
            write!(f, "{space}{}", id.0)?;
        }
        f.write_str("]")
    }
}
