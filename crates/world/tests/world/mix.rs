//! What one seed switches on: subjects, their features, and faults.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

macro_rules! switches {
    ($($name:ident $percent:literal $(needs $parent:ident)?,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub(crate) enum Switch {
            $($name,)*
        }

        impl Switch {
            /// Each switch, the percentage of seeds that draw it, and the one that it needs.
            pub(crate) const ALL: &[(Self, u32, &[Self])] =
                &[$((Self::$name, $percent, &[$(Self::$parent)?]),)*];
        }
    };
}

switches! {
    Locks 20,
    Semaphores 40 needs Locks,

    Queues 55,
    Keys 50 needs Queues,
    Replacing 30 needs Keys,
    Delays 30 needs Queues,
    Expiry 30 needs Queues,
    Rates 30 needs Queues,
    RateBursts 30 needs Rates,
    MaxRunning 25 needs Queues,
    SecondQueue 50 needs Queues,
    Priorities 50 needs SecondQueue,
    DeadLimits 30 needs Queues,
    Burst 12 needs Queues,
    OneAttempt 15 needs Queues,
    Retries 50 needs Queues,
    Rejections 40 needs Queues,
    Postponements 25 needs Queues,
    HandlerPauses 10 needs Queues,
    Panics 30 needs Queues,
    TimeLimits 30 needs Queues,
    OperatorPauses 15 needs Queues,
    OperatorPurges 10 needs Queues,
    OperatorReceives 15 needs Queues,
    OperatorCancels 15 needs Queues,
    OperatorRetries 20 needs Queues,
    OperatorSetsPolicy 15 needs Queues,

    Schedules 20,
    CatchUp 40 needs Schedules,
    SkipMissed 30 needs Schedules,
    TicksAsMessages 40 needs Schedules,
    LongTicks 30 needs Schedules,

    Jobs 20,
    SlowInputs 50 needs Jobs,
    SubmitterDies 50 needs SlowInputs,
    FailedTasks 40 needs Jobs,
    PanickingTasks 30 needs Jobs,
    OperatorRetriesJob 40 needs FailedTasks,

    Sagas 30,
    Refusals 60 needs Sagas,
    FailedSteps 50 needs Sagas,
    PanickingSteps 30 needs Sagas,
    StepAttempts 40 needs Sagas,
    Pivots 40 needs Sagas,
    Deadlines 30 needs Sagas,
    IdempotencyKeys 25 needs Sagas,
    Callbacks 30 needs Sagas,
    LargeBodies 10 needs Sagas,
    KeptTurns 50 needs Sagas,
    OperatorCancelsSagas 25 needs Sagas,
    OperatorSettles 30 needs Sagas,
    OperatorPausesTurns 15 needs Sagas,
    OperatorPurgesTurns 15 needs Sagas,
    OperatorReceivesTurns 15 needs Sagas,

    Flows 25,
    Groups 70 needs Flows,
    LargeResults 25 needs Flows,
    RejectedTasks 40 needs Flows,
    RetriedTasks 50 needs Flows,
    ExpiringTasks 25 needs Flows,
    OperatorCancelsFlows 25 needs Flows,
    OperatorPurgesFlows 15 needs Flows,
    OperatorReplaysFlows 40 needs Flows,

    Faults 80,
    Deaths 45 needs Faults,
    Stops 25 needs Faults,
    Freezes 35 needs Faults,
    CutOffs 35 needs Faults,
    WrongClocks 20 needs Faults,
    LateRequests 30 needs Faults,
    LostRequests 30 needs Faults,
    DoubledRequests 20 needs Faults,
    LateReplies 30 needs Faults,
    LostReplies 30 needs Faults,
    EngineDown 30 needs Faults,
    EngineFull 20 needs Faults,
    EngineGoesBack 12 needs Faults,

    Health 40,
    // One of these stalls lasts, and the health report must name it.
    NoProcessLeft 25 needs Health,
    QueueStaysPaused 20 needs Health,
    AllMessagesFail 20 needs Health,
    TurnsStayPaused 30 needs Health,
}

impl Switch {
    pub(crate) const SUBJECTS: [Self; 6] =
        [Self::Locks, Self::Queues, Self::Schedules, Self::Jobs, Self::Sagas, Self::Flows];
}

/// All that decides one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Mix {
    pub(crate) seed: u64,
    pub(crate) switches: BTreeSet<Switch>,
    /// The name of a bug.
    pub(crate) planted: Option<String>,
}

impl Mix {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut mix = Self { seed, switches: BTreeSet::new(), planted: None };
        let mut dice = mix.dice("switches");

        // A seed without a subject would test nothing.
        while !Switch::SUBJECTS.iter().any(|subject| mix.switches.contains(subject)) {
            let drawn = Switch::ALL.iter().filter(|(_, percent, _)| dice.percent(*percent));
            mix.switches = drawn.map(|(switch, ..)| *switch).collect();
        }

        mix.without_orphans()
    }

    pub(crate) fn without(&self, switch: Switch) -> Self {
        let mut smaller = self.clone();
        smaller.switches.remove(&switch);
        smaller.without_orphans()
    }

    /// Returns the dice for one purpose. Another purpose draws the same without it, so a smaller
    /// mix tends to fail as the larger one does.
    pub(crate) fn dice(&self, purpose: &str) -> Dice {
        let mut hasher = DefaultHasher::new();
        (self.seed, purpose).hash(&mut hasher);
        Dice(SmallRng::seed_from_u64(hasher.finish()))
    }

    fn without_orphans(mut self) -> Self {
        for (switch, _, needs) in Switch::ALL {
            if !needs.iter().all(|needed| self.switches.contains(needed)) {
                self.switches.remove(switch);
            }
        }
        self
    }
}

#[derive(Debug)]
pub(crate) struct Dice(SmallRng);

impl Dice {
    pub(crate) fn percent(&mut self, percent: u32) -> bool {
        self.0.random_ratio(percent, 100)
    }

    pub(crate) fn between(&mut self, least: u32, most: u32) -> u32 {
        self.0.random_range(least..=most)
    }

    pub(crate) fn millis(&mut self, least: u32, most: u32) -> Duration {
        Duration::from_millis(self.between(least, most).into())
    }

    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.0.random_range(0..items.len())]
    }
}
