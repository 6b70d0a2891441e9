//! Runs jobs side by side. Most tests wait for a server, so more of them run than there are cores.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::thread;

use super::job::Job;
use super::program::Build;
use super::tally::Tally;
use super::{Options, interrupt};
use crate::command::{cargo, nice, succeeds};
use crate::cost::timed;

type Queue = Mutex<VecDeque<Job>>;

/// Runs all jobs, and the static checks if `options` ask for them.
pub(super) fn run_all(build: &Build<'_>, jobs: Vec<Job>, options: &Options, tally: &Tally) {
    let (computing, waiting) = jobs.into_iter().partition::<VecDeque<_>, _>(Job::only_computes);
    let (suites, singles) = waiting.into_iter().partition(Job::is_suite);
    let [computing, suites, singles] = [computing, suites, singles].map(Queue::new);
    let next = |queue: &Queue| queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let lane = |queues: &[&Queue]| {
        while !interrupt::is_requested()
            && let Some(job) = queues.iter().find_map(|queue| next(queue))
        {
            if let Err(error) = job.run(build, options.soak, tally) {
                tally.fail(&job.name, &format!("{error:#}"));
            }
        }
    };
    let check = || succeeds(&mut nice(&cargo(build.root, &["xtask", "check"]))).unwrap_or(false);
    // More lanes would use up the ports of `crates/testbed`.
    let cores = thread::available_parallelism().map_or(1, NonZero::get).min(16);
    thread::scope(|scope| {
        // A suite runs many cases at once.
        for _ in 0..cores.div_ceil(2) {
            scope.spawn(|| lane(&[&suites, &singles]));
            // Beside the other tests, a soak's long searches would starve until their time limit.
            if !options.soak {
                scope.spawn(|| lane(&[&computing]));
            }
        }
        for _ in 0..cores {
            scope.spawn(|| lane(&[&singles, &suites, &computing]));
        }
        if options.check && !timed("checking", check) {
            tally.fail("cargo xtask check", "see its output above");
        }
    });
}
