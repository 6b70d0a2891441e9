//! Reads the verdicts of tests, and reports what passed, failed and did not run.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::cost::Cost;

/// The length of the list of the costliest tests.
const COSTLIEST: usize = 10;

/// The results of a run so far.
pub(super) struct Tally(Mutex<Counts>);

/// How a test program has ended.
pub(super) struct Outcome {
    pub(super) failure: Option<String>,
    pub(super) output: String,
    pub(super) errors: String,
    pub(super) cost: Cost,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict<'a> {
    Passed,
    Failed,
    /// With the reason.
    Ignored(&'a str),
}

#[derive(Default)]
struct Counts {
    passed: usize,
    failed: usize,
    skipped: usize,
    inapplicable: usize,
    left_to_soak: usize,
    failures: Vec<String>,
    /// The processor time of each test. Tests that run at once on shared servers count as one.
    costs: Vec<(Duration, String)>,
    /// The names of what is skipped, by the reason.
    skips: BTreeMap<String, Vec<String>>,
}

impl Tally {
    pub(super) fn new(left_to_soak: usize) -> Self {
        Self(Mutex::new(Counts { left_to_soak, ..Counts::default() }))
    }

    /// Counts the tests of a program. It fails unless the `expected` number has a verdict.
    pub(super) fn record(&self, name: &str, expected: Option<usize>, outcome: &Outcome) {
        let Outcome { failure, output, errors, cost } = outcome;
        let verdicts = verdicts(output);
        let mut failed = Vec::new();
        for (test, verdict) in &verdicts {
            match verdict {
                Verdict::Passed => self.counts().passed += 1,
                Verdict::Failed => failed.push(*test),
                Verdict::Ignored(reason) if reason.starts_with("does not apply") => {
                    self.counts().inapplicable += 1;
                }
                Verdict::Ignored("needs soak") => self.counts().left_to_soak += 1,
                Verdict::Ignored(reason) => self.skip(test, 1, reason),
            }
        }
        let found = verdicts.len();
        let missing = expected.filter(|expected| *expected != found);
        let missing = missing.map(|expected| format!("{found} of {expected} tests have a verdict"));
        self.counts().costs.extend(costs_of_tests(name, outcome));
        let Some(failure) = failure.as_ref().or(missing.as_ref()) else {
            return println!("ok     {cost}  {name}");
        };
        println!("FAILED {cost}  {name}\n{errors}{output}");
        self.counts().failed += failed.len().saturating_sub(1);
        self.fail(name, &format!("{failure}: {}\n{}", failed.join(", "), causes(output)));
    }

    pub(super) fn fail(&self, name: &str, reason: &str) {
        let mut counts = self.counts();
        counts.failed += 1;
        counts.failures.push(format!("FAILED: {name}: {reason}"));
    }

    pub(super) fn skip(&self, name: &str, tests: usize, reason: &str) {
        let mut counts = self.counts();
        counts.skipped += tests;
        let name = if tests == 1 { name.to_owned() } else { format!("{name} ({tests} tests)") };
        counts.skips.entry(reason.to_owned()).or_default().push(name);
    }

    pub(super) fn has_skips(&self) -> bool {
        self.counts().skipped > 0
    }

    /// Returns a line for each test with its processor time, the costliest first.
    pub(super) fn costs(&self) -> Vec<String> {
        let mut counts = self.counts();
        counts.costs.sort();
        let costs = counts.costs.iter().rev();
        costs.map(|(cpu, name)| format!("{:6.1} CPU s  {name}\n", cpu.as_secs_f64())).collect()
    }

    /// Prints the summary. Returns whether the run succeeds.
    pub(super) fn report(&self, no_skip: bool) -> bool {
        let costliest = String::from_iter(self.costs().into_iter().take(COSTLIEST));
        let counts = self.counts();
        let total: Duration = counts.costs.iter().map(|(cpu, _)| cpu).sum();
        print!("\nthe tests took {:.0} CPU s; the costliest:\n{costliest}", total.as_secs_f64());

        for (reason, names) in &counts.skips {
            println!("\nSKIPPED: {reason}\n  {}", names.join("\n  "));
        }
        for failure in &counts.failures {
            println!("\n{failure}");
        }
        let Counts { passed, failed, skipped, inapplicable, left_to_soak, .. } = *counts;
        println!("\n{passed} tests passed, {failed} failed, {skipped} skipped");
        println!("not run: {left_to_soak} need --soak, {inapplicable} do not apply to the engine");
        if no_skip && skipped > 0 {
            println!("FAILED: every test must run here (--no-skip, or CI is set)");
            return false;
        }
        failed == 0
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns each test in the output of libtest, libtest-mimic or pytest, with its verdict.
pub(super) fn verdicts(output: &str) -> Vec<(&str, Verdict<'_>)> {
    let mut verdicts = Vec::new();
    // What a test prints can come between its name and its verdict.
    let mut awaited = None;
    for mut line in output.lines() {
        if let Some((test, rest)) = split_after_name(line) {
            awaited = Some(test);
            line = rest;
        }
        let (word, reason) = line.split_once([' ', ',']).unwrap_or((line, ""));
        let verdict = match word {
            "ok" | "PASSED" => Verdict::Passed,
            "FAILED" | "ERROR" => Verdict::Failed,
            "ignored" | "SKIPPED" | "XFAIL" => {
                Verdict::Ignored(reason.trim_matches([' ', '(', ')']))
            }
            _ => continue,
        };
        verdicts.extend(awaited.take().map(|test| (test, verdict)));
    }
    verdicts
}

fn split_after_name(line: &str) -> Option<(&str, &str)> {
    if let Some(line) = line.strip_prefix("test ") {
        return line.split_once(" ... ").map(|(test, rest)| (test.trim(), rest));
    }
    let line = line.strip_prefix("crates/python/tests/")?;
    let words = [" PASSED", " FAILED", " ERROR", " SKIPPED", " XFAIL"];
    let end = words.iter().filter_map(|word| line.rfind(word)).max()?;
    Some((&line[..end], &line[end + 1..]))
}

/// Divides a job's processor time. pytest prints a line `cpu SECONDS TEST` for each test.
fn costs_of_tests(job: &str, outcome: &Outcome) -> Vec<(Duration, String)> {
    let parse = |line: &str| {
        let (seconds, test) = line.strip_prefix("cpu ")?.split_once(' ')?;
        let cpu = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
        Some((cpu, format!("{job} {test}")))
    };
    let mut costs = Vec::from_iter(outcome.output.lines().filter_map(parse));

    let rest = outcome.cost.cpu.saturating_sub(costs.iter().map(|(cpu, _)| cpu).sum());
    let name = if costs.is_empty() { job.to_owned() } else { format!("{job}, outside its tests") };
    costs.push((rest, name));
    costs
}

/// Returns the first panics and errors of a program's output, for the end of a long log.
fn causes(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let is_cause = |line: &str| line.contains(" panicked") || line.starts_with(">   ");
    let starts = (0..lines.len()).filter(|index| is_cause(lines[*index])).take(6);
    let shown = starts.flat_map(|start| lines[start..].iter().take(4));
    shown.map(|line| format!("{line:.500}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn succeeds_in_ci(output: &str) -> bool {
        let tally = Tally::new(0);
        let output = output.to_owned();
        let errors = String::new();
        let outcome = Outcome { failure: None, output, errors, cost: Cost::default() };
        tally.record("a", Some(1), &outcome);
        tally.report(true)
    }

    #[test]
    fn only_a_test_that_ran_or_does_not_apply_satisfies_ci() {
        assert!(succeeds_in_ci("test a ... ok"));
        assert!(succeeds_in_ci("test a ... ignored (does not apply: it has no keys)"));
        assert!(!succeeds_in_ci("test a ... ignored (the engine is not installed)"));
        assert!(!succeeds_in_ci("running 0 tests\ntest result: ok. 0 passed"));
    }

    #[test]
    fn a_job_keeps_the_time_that_none_of_its_tests_reports() {
        let seconds = Duration::from_secs;
        let cost = Cost { elapsed: seconds(60), cpu: seconds(5) };
        let output = "cpu 2.00 a.py::b[c d]\ncpu is busy".to_owned();
        let outcome = Outcome { failure: None, output, errors: String::new(), cost };

        let expected = [(2, "python a.py::b[c d]"), (3, "python, outside its tests")];
        let expected = expected.map(|(cpu, name)| (seconds(cpu), name.to_owned()));
        assert_eq!(costs_of_tests("python", &outcome), expected);
    }

    #[test]
    fn each_harness_is_understood() {
        let output = "test a   ... a log line\nok\ntest b ... ignored, needs c, d\n\
                      crates/python/tests/e.py::f[ERROR g] SKIPPED (h)\ntest i ... FAILED\nok";
        let expected = [
            ("a", Verdict::Passed),
            ("b", Verdict::Ignored("needs c, d")),
            ("e.py::f[ERROR g]", Verdict::Ignored("h")),
            ("i", Verdict::Failed),
        ];
        assert_eq!(verdicts(output), expected);
    }
}
