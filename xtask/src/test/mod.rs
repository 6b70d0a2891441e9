//! `cargo xtask test`: builds the tests that `cargo test` leaves out, installs what they need, and
//! runs them.
//!
//! [`program`] lists the tests with their needs, [`plan`] makes jobs of them, [`schedule`] runs the
//! jobs side by side, and [`tally`] reports what ran and what did not.

mod interrupt;
mod job;
mod options;
mod plan;
mod program;
mod pytest;
mod schedule;
mod tally;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::thread;

use althing_testbed::need;
use althing_testbed::needs::EVERYDAY;
use anyhow::{Context as _, Result, ensure};

pub(crate) use options::Options;

use crate::command::target_dir;
use crate::cost::timed;
use crate::install::Installer;
use crate::{features, size};
use plan::Plan;
use program::{Build, Tests};
use tally::Tally;

/// Runs the tests. Returns `false` if one fails, or is skipped under `--no-skip`.
pub(crate) fn run(root: &Path, options: &Options) -> Result<bool> {
    let mut installer = Installer::new(root);
    let mut build = Build::new(root, options)?;
    // Once Kafka is installed, a choice of tests reuses the build of the whole run.
    let has_suites = build.selects("althing-conformance");
    let wants_kafka =
        options.is_whole() || has_suites && installer.folder_of(need("kafka")).is_some();
    let has_kafka = wants_kafka && installer.provide(need("openssl-headers")).is_ok();
    build.has_kafka = has_kafka;

    // This comes first, because each build puts its own command into the target folder.
    let done = match options.follows_cargo_test() {
        true => timed("listing what `cargo test` runs", || build.tests_of_cargo_test())?,
        false => Tests::new(),
    };
    let mut plan = thread::scope(|scope| {
        if options.is_whole() {
            // Downloads leave the cores idle, so the tests are built meanwhile.
            let needs = Vec::from_iter(EVERYDAY);
            let installer = &mut installer;
            scope.spawn(move || timed("installing", || installer.provide_all(&needs)));
        }
        timed("building the tests", || Plan::new(&build, options, &done))
    })?;
    if options.list {
        // A reader such as `head` may stop early.
        let _ = plan.names.iter().try_for_each(|name| writeln!(std::io::stdout(), "{name}"));
        return Ok(true);
    }
    installer.provide_all(&plan.needs());
    build.has_kafka |= plan.has_need("kafka") && installer.provide(need("kafka")).is_ok();
    // The planted command takes the place of the real one in the target folder.
    if build.has_kafka != has_kafka || plan.has_need("althing-planted") {
        plan = Plan::new(&build, options, &done)?;
    }

    let tally = Tally::new(plan.left_to_soak.len());
    let jobs = plan.into_runnable(&mut installer, &tally);
    ensure!(!jobs.is_empty() || tally.has_skips(), "no test is chosen; `--list` shows the tests");
    if !(options.no_skip && tally.has_skips()) {
        interrupt::listen()?;
        schedule::run_all(&build, jobs, options, &tally);
        if interrupt::is_requested() {
            tally.fail("the run", "a signal has interrupted it");
        } else if options.soak && options.is_whole() {
            lint_features(root, &tally);
        }
    }

    if options.is_whole() {
        size::print_of_manual(root)?;
        size::print_of_command(&target_dir(root).join("debug/althing"), "debug")?;
    }
    let has_passed = tally.report(options.no_skip);
    let costs = target_dir(root).join("test-costs.txt");
    fs::write(&costs, tally.costs().concat())
        .with_context(|| format!("cannot write {}", costs.display()))?;
    Ok(has_passed)
}

fn lint_features(root: &Path, tally: &Tally) {
    let name = "cargo xtask features";
    match features::lint_each(root) {
        Ok(true) => {}
        Ok(false) => tally.fail(name, "see its output above"),
        Err(error) => tally.fail(name, &format!("{error:#}")),
    }
}
