//! Runs test programs in parallel. Cargo runs them one at a time, which leaves cores idle while a
//! test waits for a server.

use std::collections::VecDeque;
use std::num::NonZero;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use crate::command::{cargo, nice, timed};
use crate::program::{EnvVar, Priority, Program, RunOptions};
use crate::tally::Tally;

/// CPU-bound tests that do not depend on real time. They run in the background at the lowest
/// priority.
const CPU_BOUND_TESTS: [&str; 6] = [
    "crates/atomic-commit/tests/model.rs",
    "crates/consensus/tests/golden.rs",
    "crates/consensus/tests/synod_model.rs",
    "crates/sim/tests/planted.rs",
    "crates/sim/tests/seeds.rs",
    "fuzz",
];

/// Programs that run once for each module, so that the modules share no process.
const SPLIT_TESTS: [&str; 2] = ["crates/cli/tests/cli", "crates/conformance/tests/engines"];

/// Programs whose tests share a few servers. They run one at a time, each with several threads.
const SHARED_SERVER_TESTS: [&str; 1] = ["crates/conformance"];

/// Cargo arguments for the planted-bug tests, which need a separate build with the `planted-bugs`
/// feature. `--workspace` keeps the features of shared dependencies unchanged, so these are not
/// rebuilt.
const PLANTED_BUG_CARGO_ARGS: [&str; 13] = [
    "--workspace",
    "--features",
    "althing-consensus/planted-bugs,althing-sim/planted-bugs",
    "--test",
    "commitment",
    "--test",
    "golden",
    "--test",
    "planted",
    "--test",
    "saga",
    "--test",
    "synod_model",
];

/// Server tests whose result may depend on the consensus protocol. They run on Raft, then again
/// with `ALTHING_CONSENSUS=paxos`.
const TESTS_REPEATED_ON_PAXOS: [&str; 17] = [
    "crates/cli/tests/cli/bootstrap",
    "crates/cli/tests/cli/catch_up",
    "crates/cli/tests/cli/coordination",
    "crates/cli/tests/cli/corruption",
    "crates/cli/tests/cli/elect",
    "crates/cli/tests/cli/etcdctl",
    "crates/cli/tests/cli/identity",
    "crates/cli/tests/cli/kill",
    "crates/cli/tests/cli/lease",
    "crates/cli/tests/cli/lock",
    "crates/cli/tests/cli/maintenance",
    "crates/cli/tests/cli/members",
    "crates/cli/tests/cli/misuse",
    "crates/cli/tests/cli/snapshot",
    "crates/cli/tests/cli/users",
    "crates/cli/tests/cli/watch",
    "crates/node/tests/api",
];

/// Runs `programs` with the environment `variables`. Repeat runs (Multi-Paxos, planted bugs) get
/// the environment `short` instead. `last` runs after the tests that depend on time, beside what is
/// left of the others. Returns whether all passed, and the counts.
pub(crate) fn run_all(
    root: &Path,
    programs: Vec<Program>,
    variables: &[EnvVar<'_>],
    short: &[EnvVar<'_>],
    last: impl FnOnce(),
) -> Result<(bool, Tally)> {
    let (split, mut programs) = partition_by_source(programs, &SPLIT_TESTS);
    for program in split {
        programs.extend(program.split_by_module()?);
    }
    let again: Vec<_> =
        programs.iter().filter(|it| it.has_source_in(&TESTS_REPEATED_ON_PAXOS)).cloned().collect();
    let (cpu_bound, others) = partition_by_source(programs, &CPU_BOUND_TESTS);
    let (shared_servers, others) = partition_by_source(others, &SHARED_SERVER_TESTS);

    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let parallel = RunOptions { threads: cores, priority: Priority::Normal, variables, note: "" };
    let background = RunOptions { priority: Priority::Lowest, ..parallel };
    let planted = RunOptions { variables: short, note: " with planted bugs", ..background };
    let serial = RunOptions { threads: 1, ..parallel };
    let on_paxos = [short, &[("ALTHING_CONSENSUS", "paxos".as_ref())]].concat();
    let on_paxos = RunOptions { variables: &on_paxos, note: " on Multi-Paxos", ..serial };

    let results = Results::default();
    let ran = thread::scope(|scope| {
        let background_lane = scope.spawn(|| {
            results.run(pair_with_options(&background, cpu_bound), 1)?;
            results.run_doctests(root, variables)?;
            match Program::build(root, &PLANTED_BUG_CARGO_ARGS, Priority::Lowest)? {
                Some(programs) => results.run(pair_with_options(&planted, programs), 1),
                None => bail!("cannot build the planted-bug tests"),
            }
        });
        let engines = pair_with_options(&parallel, shared_servers);
        let others = pair_with_options(&serial, others).chain(pair_with_options(&on_paxos, again));
        let ran = timed("testing the engines", || results.run(engines, 1))
            .and_then(|()| timed("testing the rest", || results.run(others, cores + 1)));
        last();
        background_lane.join().expect("a lane does not panic").and(ran)
    });
    // Failed programs are listed even if another program could not be started.
    let ended = results.print_failures_and_finish();
    ran.map(|()| ended)
}

/// Splits `programs` into those among `sources` and the rest.
fn partition_by_source(programs: Vec<Program>, sources: &[&str]) -> (Vec<Program>, Vec<Program>) {
    programs.into_iter().partition(|program| program.has_source_in(sources))
}

/// Pairs each program with its run options.
fn pair_with_options<'a>(
    options: &'a RunOptions<'a>,
    programs: Vec<Program>,
) -> impl Iterator<Item = (&'a RunOptions<'a>, Program)> {
    programs.into_iter().map(move |program| (options, program))
}

/// The failed programs and the total test counts.
#[derive(Default)]
struct Results(Mutex<(Vec<String>, Tally)>);

impl Results {
    /// Runs the programs in order, at most `lanes` at a time.
    fn run<'a>(
        &self,
        programs: impl Iterator<Item = (&'a RunOptions<'a>, Program)>,
        lanes: usize,
    ) -> Result<()> {
        let queue = Mutex::new(programs.collect::<VecDeque<_>>());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
        let run_next = || -> Result<()> {
            while let Some((options, program)) = next() {
                let name = format!("{}{}", program.source, options.note);
                println!("{name} begins");
                let (status, output, elapsed) = program.run(options)?;
                self.print_and_record(&name, status, &output, elapsed);
            }
            Ok(())
        };
        thread::scope(|scope| {
            let lanes: Vec<_> = (0..lanes).map(|_| scope.spawn(run_next)).collect();
            lanes.into_iter().try_for_each(|lane| lane.join().expect("a lane does not panic"))
        })
    }

    /// Runs the doctests through cargo, because they have no separate executables.
    fn run_doctests(&self, root: &Path, variables: &[EnvVar<'_>]) -> Result<()> {
        let began = Instant::now();
        let arguments = ["test", "--locked", "--no-fail-fast", "--workspace", "--doc"];
        let mut command = nice(&cargo(root, &arguments));
        let output = command.envs(variables.iter().copied()).stderr(Stdio::inherit()).output();
        let output = output.context("cannot start cargo")?;
        let printed = String::from_utf8_lossy(&output.stdout);
        self.print_and_record("doctests", output.status, &printed, began.elapsed());
        Ok(())
    }

    fn print_and_record(&self, name: &str, status: ExitStatus, output: &str, elapsed: Duration) {
        // Printing under the lock keeps the outputs from interleaving.
        let mut results = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        println!("{name}: {:.1} s\n{output}\n", elapsed.as_secs_f64());
        output.lines().for_each(|line| results.1.add_line(line));
        if !status.success() {
            results.0.push(format!("{}FAILED: {name}: {status}", causes(output)));
        }
    }

    /// Prints the failed programs. Returns whether all passed, and the counts.
    fn print_failures_and_finish(self) -> (bool, Tally) {
        let (failed, tally) = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        failed.iter().for_each(|program| println!("{program}"));
        (failed.is_empty(), tally)
    }
}

/// Returns the first panics and errors of a program's output, for the end of a long log.
fn causes(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let is_cause = |line: &str| line.contains(" panicked at ") || line.starts_with("---- ");
    let starts = (0..lines.len()).filter(|index| is_cause(lines[*index])).take(6);
    let shown = starts.flat_map(|start| lines[start..].iter().take(4));
    shown.map(|line| format!("{line:.500}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::tests::system_program;

    #[test]
    fn one_program_that_fails_is_a_failure() {
        let options = |priority| RunOptions { threads: 1, priority, variables: &[], note: "" };
        let passes = |names: [&str; 3], priority| {
            let (results, options) = (Results::default(), options(priority));
            results
                .run(pair_with_options(&options, names.map(system_program).into()), 2)
                .expect("they can be started");
            results.print_failures_and_finish().0
        };
        for priority in [Priority::Normal, Priority::Lowest] {
            assert!(passes(["true", "true", "true"], priority));
            assert!(!passes(["true", "false", "true"], priority));
        }
    }

    #[test]
    fn the_causes_of_a_failure_are_repeated() {
        let cause = "thread 'b' panicked at b.rs:1:1:\nassertion failed\n  left: 1\n right: 2\n";
        assert_eq!(causes(&format!("test a ... ok\n{cause}test c ... ok\n")), cause);
    }

    #[test]
    fn every_source_that_is_named_is_there() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("it is in the workspace");
        for source in CPU_BOUND_TESTS
            .iter()
            .chain(&SPLIT_TESTS)
            .chain(&SHARED_SERVER_TESTS)
            .chain(&TESTS_REPEATED_ON_PAXOS)
        {
            let path = root.join(source);
            assert!(path.exists() || path.with_extension("rs").exists(), "{source}");
        }
    }
}
