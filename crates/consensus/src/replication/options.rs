//! Timeouts, limits and planted bugs of a replica.

use std::time::Duration;

/// A replica's timeouts and limits. All members of a group should use similar values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// A follower starts an election after one to two times this long without a leader. Default 1
    /// s. Should be at least five times `heartbeat_interval`.
    pub election_timeout: Duration,
    /// The time between the leader's heartbeats. Default 100 ms.
    pub heartbeat_interval: Duration,
    /// Approximate maximum bytes of entries per message. A message can always hold one entry.
    /// Default 1 MiB.
    pub append_bytes_max: usize,
    /// Maximum unacknowledged append messages per follower. Default 128.
    pub window_messages: usize,
    /// Approximate maximum unacknowledged bytes per follower. Default 8 MiB.
    pub window_bytes: usize,
    /// The leader rejects proposals while it has this many uncommitted bytes. Default 64 MiB.
    pub uncommitted_bytes_max: usize,
    /// Approximate bytes of entries that compaction keeps before a snapshot, for slow followers.
    /// Default 16 MiB.
    pub keep_bytes: usize,
    /// Approximate maximum bytes of entries that compaction keeps for a follower that is receiving
    /// an older snapshot. Default 512 MiB.
    pub transfer_keep_bytes: usize,
    /// Enables lease reads. The value is the maximum clock drift of any member, in ppm. A member
    /// then does not vote for an election timeout after a leader's message or after startup, and a
    /// leader with recent acknowledgements from a quorum serves reads without a round trip. Reads
    /// may be stale if a running member's clock drifts more than this. Default `None`: a quorum
    /// confirms each read.
    pub lease_drift: Option<u32>,
    /// A deliberate bug that proves that the checkers can find it. It has no effect without the
    /// `planted-bugs` feature.
    pub bug: Option<Bug>,
}

/// The bugs that can be planted in a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A vote is granted but not persisted.
    ForgetsVote,
    /// Entries of earlier terms are committed by counting replicas.
    CommitsOldTerms,
    /// The leader serves reads without confirming its leadership.
    ReadsUnconfirmed,
    /// Every leader after the first drops all reads.
    LosesReads,
    /// Messages that must wait for a write are sent before it is durable.
    AcknowledgesEarly,
    /// A follower keeps entries that conflict with the leader's.
    KeepsConflicts,
    /// Voters are replaced in one step, without a joint configuration.
    SkipsJoint,
    /// A joint configuration is left before it is committed.
    LeavesJointEarly,
    /// A leader changes the membership before it has committed an entry, or before the previous
    /// change is committed (the bug found in 2015).
    ChangesEarly,
    /// A joint configuration needs only a quorum of the new voters.
    AsksNewVotersOnly,
    /// Learners count towards quorums.
    CountsLearners,
    /// A server counts itself towards quorums although it is not a voter.
    CountsItself,
    /// A truncated configuration entry stays in effect.
    KeepsConfiguration,
    /// A restart ignores the configuration entries in the log.
    ForgetsConfiguration,
    /// The configuration in a received snapshot is ignored.
    InstallsOldConfiguration,
    /// A leader keeps leading after its removal.
    StaysWhenRemoved,
    /// A server that is being removed stops campaigning, although no other node can be elected.
    LeavesSilently,
    /// A learner starts elections.
    LearnersStand,
    /// Leadership is transferred to a server whose log is behind, and voters grant their votes
    /// anyway.
    HandsOverBlindly,
    /// A promise is given but not persisted.
    ForgetsPromise,
    /// A candidate does not persist its new ballot.
    ReusesBallot,
    /// A promise omits the accepted entries.
    TellsNothing,
    /// Phase 1 recovers the entry with the lowest ballot instead of the highest.
    LowestBallotWins,
    /// Entries that are proposed again keep their old accepted ballot.
    KeepsOldBallots,
    /// A restart forgets the ballots under which entries were accepted again.
    ForgetsAcceptances,
    /// A candidate becomes the leader without a quorum of the configuration that it recovered.
    IgnoresLearnedMembers,
    /// A candidate becomes the leader with two votes, regardless of the group size.
    NeedsOnePromise,
    /// Installing a snapshot drops the accepted entries after it.
    DropsBehindSnapshot,
    /// The lease starts when the response arrived instead of when the heartbeat was sent.
    LeaseFromAnswer,
    /// The lease is not shortened for clock drift.
    LeaseIgnoresDrift,
    /// The leader keeps its lease after it has sent `TimeoutNow`.
    LeaseDuringHandover,
    /// A restart forgets the lease promise.
    ForgetsLoyalty,
    /// A vote is granted without checking that the candidate's log is up to date.
    VotesBlindly,
    /// A server votes for several candidates in one term.
    VotesTwice,
    /// A follower adopts the leader's commit index beyond the entries known to match.
    CommitsUnmatched,
    /// The leader commits entries that only it has.
    MiscountsQuorum,
    /// The leader counts its own entries before they are durable.
    CountsUnwritten,
    /// A new leader serves reads without waiting for its no-op entry.
    ReadsTooEarly,
    /// Acknowledgements of one read confirmation round count for the next (the bug in etcd 3.5).
    ReusesRounds,
    /// A follower truncates its log on every append, even without a conflict.
    TruncatesAlways,
    /// Messages from old epochs are processed as current ones.
    ObeysOldEpochs,
    /// A follower responds before its new epoch is durable.
    AnswersUnpromised,
    /// A duplicated forwarded proposal is appended twice.
    TakesRepeats,
    /// A majority elects a leader although the write quorum is smaller than a majority.
    ElectsByMajority,
    /// The witness starts elections.
    WitnessStands,
    /// The witness receives entries that are not durable on any other node.
    TellsWitnessAll,
    /// The witness is counted for entries that it never received.
    CountsWitnessBlindly,
    /// The witness votes without checking that the candidate's log is up to date.
    WitnessVotesBlindly,
    /// A recovered entry with a withheld command is proposed again as a no-op.
    FillsWithheld,
    /// A candidate becomes the leader with withheld commands in its log.
    LeadsWithholding,
}

impl Options {
    /// Returns whether `bug` is planted. Always false without the `planted-bugs` feature.
    pub(crate) fn planted(&self, bug: Bug) -> bool {
        cfg!(feature = "planted-bugs") && self.bug == Some(bug)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(100),
            append_bytes_max: 1 << 20,
            window_messages: 128,
            window_bytes: 8 << 20,
            uncommitted_bytes_max: 64 << 20,
            keep_bytes: 16 << 20,
            transfer_keep_bytes: 512 << 20,
            lease_drift: None,
            bug: None,
        }
    }
}
