//! Deliberate bugs that prove that the checkers can find them.
//!
//! They have no effect without the `planted-bugs` feature.

/// The bugs that can be planted in the protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Two-phase commit: a majority of yes votes is enough.
    CommitsOnMajority,
    /// Two-phase commit: missing votes count as yes.
    CommitsOnTimeOut,
    /// Two-phase commit: the commit decision is sent but not persisted.
    TellsUnwritten,
    /// Two-phase commit: a coordinator without a record presumes commit.
    PresumesCommit,
    /// Two-phase commit: the coordinator forgets the transaction after the first acknowledgement.
    ForgetsEarly,
    /// Two-phase commit: a participant votes yes without persisting the vote.
    VotesUnwritten,
    /// Two-phase commit: an in-doubt participant aborts on a timeout.
    AbortsInDoubt,
    /// Two-phase commit: an in-doubt participant commits on a timeout.
    CommitsInDoubt,
    /// Two-phase commit: a participant acknowledges the commit without persisting it.
    ConfirmsUnwritten,
    /// Two-phase commit: the decision is delegated to the last agent before all others have voted.
    DelegatesEarly,
    /// Two-phase commit: an unresponsive last agent is presumed to have aborted.
    PresumesLastAgent,
    /// Two-phase commit: a last agent reports abort but can still commit later.
    AnswersUnfenced,
    /// Three-phase commit: a coordinator continues without a quorum.
    NeedsNoQuorum,
    /// Three-phase commit: the latest attempt has no priority over earlier ones.
    IgnoresAttempts,
    /// Three-phase commit: sites still follow a replaced coordinator.
    ObeysFormerLeader,
    /// Three-phase commit: a site forgets the last elected coordinator in a crash.
    ForgetsLeader,
    /// Three-phase commit: the coordinator pre-commits before all sites have voted.
    PreCommitsEarly,
    /// Three-phase commit: the coordinator decides after the first acknowledgement.
    DecidesOnOne,
    /// Paxos Commit: the leader proposes yes for a missing vote.
    ProposesYes,
    /// Paxos Commit: an acceptor accepts a ballot below its promise.
    AcceptsBelowPromise,
    /// Paxos Commit: an acceptor does not persist its state.
    AcceptorForgets,
    /// Paxos Commit: acceptances under different ballots are counted together.
    MixesBallots,
    /// Paxos Commit: the leader proposes the reported vote with the lowest ballot.
    TakesOldest,
    /// Paxos Commit: one chosen yes vote is enough to commit.
    CommitsOnOne,
    /// Paxos Commit: a leader reuses a ballot after a crash.
    ReusesBallot,
    /// Saga: steps are compensated in forward order.
    CompensatesForwards,
    /// Saga: a step with an unknown outcome is not compensated.
    SkipsUnknown,
    /// Saga: a refused step ends the saga without compensation.
    LeavesHalf,
}

althing_core::planted_bugs!(Bug);
