//! Shows that random seeds find the planted bugs.
//!
//! A test skips the seeds that lack the features which its bug concerns.

#![cfg_attr(not(feature = "soak"), allow(dead_code, reason = "only a soak hunts"))]

use althing_engine_api::support::planted::Bug;

use crate::mix::{Mix, Switch};
use crate::rules::Rule;
use crate::runner;

/// How many seeds run before a bug counts as not found.
const RUNS_MAX: usize = 400;

macro_rules! planted_bugs {
    ($($test:ident: $bug:ident breaks $rule:ident with $($switch:ident),*;)*) => {
        pub(crate) fn bug_named(name: &str) -> Bug {
            match name {
                $(stringify!($bug) => Bug::$bug,)*
                _ => panic!("no bug is called {name}"),
            }
        }

        $(#[test]
        #[cfg(feature = "soak")]
        #[ignore = "needs soak"]
        fn $test() {
            let planted = || Some(stringify!($bug).to_owned());
            let draw = |seed| Mix { planted: planted(), ..Mix::draw(seed) };
            hunt(draw, Rule::$rule, &[$(Switch::$switch),*]);
        })*
    };
}

planted_bugs! {
    a_failed_renewal_that_counts: FailedRenewalCounts breaks OneHolder with Queues, CutOffs;
    an_ignored_running_limit: IgnoresRunningLimit breaks RunningLimit with MaxRunning;
    a_start_without_a_turn: StartsWithoutTurn breaks RateLimit with Rates;
    an_ignored_time_limit: IgnoresTimeLimit breaks OneHolder with TimeLimits;
    a_tick_that_is_stored_late: StartsUnstoredTick breaks TickOnce with Schedules, Deaths;
    a_tick_with_two_ids: SendsTickUnderOwnId breaks TickOnce with TicksAsMessages, Faults;
    a_skipped_batch: SkipsUncertainBatch breaks OneResult with Jobs, SlowInputs, Faults;
    a_task_that_a_stop_fails: InterruptedTaskFails breaks OneResult with Jobs, Stops;
    a_lost_turn: SweepSendsNoTurn breaks WorkEnds with Sagas, Faults;
    a_refusal_that_counts_as_done: RefusalCountsAsDone breaks BooksAddUp with Refusals;
    a_failure_that_a_flow_misses: FlowMissesFailure breaks FailureCallsBack with RejectedTasks;
}

fn hunt(draw: impl Fn(u64) -> Mix, rule: Rule, switches: &[Switch]) {
    let has_switches = |mix: &Mix| switches.iter().all(|switch| mix.switches.contains(switch));
    let suspects = (0..).map(draw).filter(has_switches);

    for (runs, mix) in (1..=RUNS_MAX).zip(suspects) {
        let Some((broken, what)) = runner::run(&mix).broken else { continue };
        println!("seed {} breaks {broken:?}: {what}", mix.seed);
        if broken == rule {
            // The failure must be that of this bug.
            let usual = runner::run(&Mix::draw(mix.seed));
            assert_eq!(usual.broken, None, "seed {} fails without the bug", mix.seed);
            return println!("found in run {runs}");
        }
    }
    panic!("no seed finds it");
}
