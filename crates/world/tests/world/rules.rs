//! The promises that every run checks, in the words of the manual.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Rule {
    LockExcludes,
    TokensRise,
    MessageEndsOnce,
    OneHolder,
    KeyOrder,
    AttemptLimit,
    StartsInTime,
    BackoffIsKept,
    RateLimit,
    RunningLimit,
    PauseIsKept,
    ExpiryIsNoDeath,
    TickOnce,
    NoTickSkipped,
    NoStaleTick,
    OneResult,
    BooksAddUp,
    StepAttemptLimit,
    UndoOrder,
    CancelUndoes,
    DeadlineIsKept,
    SettledCallRests,
    RecordTellsTruth,
    StepGetsItsInput,
    StepRunsOnce,
    FailureCallsBack,
    DeathIsReported,
    WorkEnds,
    NoIdleSlot,
    RequestsAreBounded,
    HealthIsQuiet,
    HealthNamesStall,
    NoPanic,
    TimePasses,
}

impl Rule {
    /// Returns whether it holds also on an engine that has lost acknowledged writes.
    pub(crate) const fn outlasts_lost_writes(self) -> bool {
        !matches!(
            self,
            Self::LockExcludes
                | Self::TokensRise
                | Self::MessageEndsOnce
                | Self::OneHolder
                | Self::KeyOrder
                | Self::AttemptLimit
                | Self::RateLimit
                | Self::RunningLimit
                | Self::PauseIsKept
                | Self::SettledCallRests
                | Self::TickOnce
                | Self::BackoffIsKept
                | Self::NoTickSkipped
                | Self::UndoOrder
                | Self::CancelUndoes
                | Self::DeadlineIsKept
                | Self::RecordTellsTruth
                | Self::FailureCallsBack
        )
    }

    pub(crate) const fn promise(self) -> &'static str {
        match self {
            Self::LockExcludes => {
                "A guard detects an expiring lease before another client has the lock."
            }
            Self::TokensRise => {
                "Each grant and each delivery has a greater token than the earlier ones."
            }
            Self::MessageEndsOnce => "A message stays until it is done, dead, expired or purged.",
            Self::OneHolder => "A handler is stopped before another worker can have its work.",
            Self::KeyOrder => {
                "Messages with one key are delivered one at a time, in the order of sending."
            }
            Self::AttemptLimit => "After its last attempt a message is dead, and not before.",
            Self::StartsInTime => "No attempt starts before the delay, or after the expiry.",
            Self::BackoffIsKept => "A failed attempt is repeated after its back-off.",
            Self::NoStaleTick => "Of several missed ticks, only the latest runs.",
            Self::UndoOrder => "A saga undoes its steps in reverse order.",
            Self::CancelUndoes => "A saga that is cancelled ends as undone.",
            Self::RateLimit => {
                "The consumers of a group start as many attempts as its rate allows."
            }
            Self::RunningLimit => "The consumers of a group hold at most `max_running` messages.",
            Self::PauseIsKept => "No message of a group starts while a handler has paused it.",
            Self::ExpiryIsNoDeath => "An expired message is deleted, and displaces no failed one.",
            Self::TickOnce => "A tick starts at most once, and waits for the tick before it.",
            Self::NoTickSkipped => "With `--missed all`, all missed ticks run in order.",
            Self::OneResult => "Each input ends as exactly one result.",
            Self::BooksAddUp => "A saga does all its steps once, or undoes those that it has done.",
            Self::StepAttemptLimit => "A step's settings replace the attempts of its task.",
            Self::DeadlineIsKept => "A saga is undone after its time, and not before.",
            Self::SettledCallRests => "The coordinator makes no call that an operator has settled.",
            Self::RecordTellsTruth => "The state and the result of a submission are true.",
            Self::StepGetsItsInput => "A step gets the result of the stage before it.",
            Self::StepRunsOnce => "Each step is sent once.",
            Self::FailureCallsBack => "A flow sends its callback when a step is dead or expired.",
            Self::DeathIsReported => "The hook for the dead learns of each dead task.",
            Self::WorkEnds => "When the faults stop, all work ends.",
            Self::NoIdleSlot => "A worker with a free slot takes a message that may start.",
            Self::RequestsAreBounded => "Each piece of work costs a bounded number of requests.",
            Self::HealthIsQuiet => "The health report names only what needs a person.",
            Self::HealthNamesStall => "The health report names work that does not advance.",
            Self::NoPanic => "The library does not panic.",
            Self::TimePasses => "No loop of the library spins without waiting.",
        }
    }
}
