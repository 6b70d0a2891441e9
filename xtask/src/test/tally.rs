//! Reads the verdicts of tests, and reports what passed, failed and did not run.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The results of a run so far.
pub(super) struct Tally(Mutex<Counts>);

/// How a test program has ended.
pub(super) struct Outcome {
    pub(super) failure: Option<String>,
    pub(super) output: String,
    pub(super) errors: String,
    pub(super) elapsed: Duration,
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
    /// The names of what is skipped, by the reason.
    skips: BTreeMap<String, Vec<String>>,
}

impl Tally {
    pub(super) fn new(left_to_soak: usize) -> Self {
        Self(Mutex::new(Counts { left_to_soak, ..Counts::default() }))
    }

    /// Counts the tests of a program. It fails unless the `expected` number has a verdict.
    pub(super) fn record(&self, name: &str, expected: Option<usize>, outcome: &Outcome) {
        let Outcome { failure, output, errors, elapsed } = outcome;
        let verdicts = verdicts(output);
        let mut failed = Vec::new();
        for (test, verdict) in &verdicts {
            match verdict {
                Verdict::Passed => self.counts().passed += 1,
                Verdict::Failed => failed.push(*test),
                Verdict::Ignored(reason) if reason.starts_with("does not apply") => {
                    self.counts().inapplicable += 1;
                }
                Verdict::Ignored(reason) => self.skip(test, 1, reason),
            }
        }
        let found = verdicts.len();
        let missing = expected.filter(|expected| *expected != found);
        let missing = missing.map(|expected| format!("{found} of {expected} tests have a verdict"));
        let seconds = elapsed.as_secs_f64();
        let Some(failure) = failure.as_ref().or(missing.as_ref()) else {
            return println!("ok     {seconds:6.1} s  {name}");
        };
        println!("FAILED {seconds:6.1} s  {name}\n{errors}{output}");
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

    /// Prints the summary. Returns whether the run succeeds.
    pub(super) fn report(&self, no_skip: bool) -> bool {
        let counts = self.counts();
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
        let outcome = Outcome { failure: None, output, errors, elapsed: Duration::ZERO };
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
