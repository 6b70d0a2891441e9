//! Runs the tests of one process, with a time limit for each.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_testbed::needs::DECLARED_VARIABLE;
use anyhow::{Context as _, Result, ensure};
use tempfile::NamedTempFile;

use super::plan::Variant;
use super::program::{Build, Needs, Program};
use super::tally::{Outcome, Tally, verdicts};
use super::{interrupt, pytest};
use crate::command::{cargo, nice};
use crate::cost::{self, Meter};

/// The time after which a test counts as hung.
const LIMIT: Duration = Duration::from_secs(15 * 60);
/// The same in a soak, and for a test that gets only the time that others leave.
const LONG_LIMIT: Duration = Duration::from_secs(60 * 60);

/// The crates whose tests only compute. They run at the lowest priority.
const PURE_CRATES: [&str; 8] =
    ["atomic-commit", "consensus", "fuzz", "gossip", "instructions", "keyspace", "sim", "world"];

/// Selects the programs that have more tests in a build with planted bugs.
const PLANTED_PROGRAMS: &str = "--test all -p althing-atomic-commit -p althing-consensus \
                                -p althing-sim";

pub(super) struct Job {
    pub(super) name: String,
    pub(super) work: Work,
    pub(super) needs: Needs,
    pub(super) variant: Variant,
    /// The variables that name the folders of its servers.
    pub(super) folders: Vec<(String, PathBuf)>,
}

pub(super) enum Work {
    Tests(Arc<Program>, Vec<String>),
    /// The tests that only a build with planted bugs has.
    Planted,
    Doctests,
    Python,
}

impl Job {
    pub(super) fn new(name: &str, work: Work) -> Self {
        let name = name.to_owned();
        Self { name, work, needs: Needs::new(), variant: Variant::Usual, folders: Vec::new() }
    }

    /// Returns the number of its tests, if that is known before they run.
    pub(super) fn test_count(&self) -> Option<usize> {
        if let Work::Tests(_, tests) = &self.work { Some(tests.len()) } else { None }
    }

    pub(super) fn is_suite(&self) -> bool {
        matches!(&self.work, Work::Tests(program, _) if program.is_suite())
    }

    /// Returns whether its result does not depend on real time.
    pub(super) fn only_computes(&self) -> bool {
        let folder = self.name.split(['/', ' ']).next().unwrap_or_default();
        PURE_CRATES.contains(&folder) || matches!(self.work, Work::Doctests)
    }

    pub(super) fn run(&self, build: &Build<'_>, is_soak: bool, tally: &Tally) -> Result<()> {
        let mut command = match &self.work {
            Work::Tests(program, tests) => {
                let mut command = program.command_for(tests);
                command.arg("--include-ignored");
                command
            }
            Work::Doctests if build.has_flag("--doc") => {
                build.cargo_for_selection("test --no-fail-fast")
            }
            Work::Doctests => build.cargo_for_selection("test --no-fail-fast --doc"),
            Work::Planted => return run_planted(build, tally),
            Work::Python => return pytest::run(self, build, is_soak, tally),
        };
        command.env(DECLARED_VARIABLE, Vec::from_iter(self.needs.clone()).join(","));
        // A repetition has the usual size.
        match self.variant {
            Variant::Usual if is_soak => command.env("ALTHING_SOAK", "1"),
            _ => command.env_remove("ALTHING_SOAK"),
        };
        if self.variant == Variant::Paxos {
            command.env("ALTHING_TEST_CONSENSUS", "paxos");
        }
        self.run_command(command, is_soak, tally)
    }

    pub(super) fn run_command(
        &self,
        mut command: Command,
        is_soak: bool,
        tally: &Tally,
    ) -> Result<()> {
        command.envs(self.folders.clone());
        // These are settings for the caller's own databases.
        if !self.name.ends_with(" given") {
            for (name, _) in std::env::vars_os() {
                if ["PG", "MYSQL_"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
                    command.env_remove(name);
                }
            }
        }
        if self.only_computes() {
            command = nice(&command);
        }
        let limit = if is_soak || self.only_computes() { LONG_LIMIT } else { LIMIT };
        let outcome = supervise(&mut command, limit, interrupt::is_requested)?;
        tally.record(&self.name, self.test_count(), &outcome);
        Ok(())
    }
}

fn run_planted(build: &Build<'_>, tally: &Tally) -> Result<()> {
    let line = format!("test --quiet --locked --no-run {PLANTED_PROGRAMS}");
    let mut cargo = nice(&cargo(build.root, &Vec::from_iter(line.split(' '))));
    let usual = build.programs(&mut nice(&cargo))?;
    let planted = build.programs(cargo.arg("--features=althing-sim/planted-bugs"))?;
    for (usual, planted) in usual.iter().zip(planted) {
        let added = planted.tests.keys().filter(|test| !usual.tests.contains_key(*test));
        let added = Vec::from_iter(added.cloned());
        let name = format!("{} with planted bugs", planted.name);
        ensure!(!added.is_empty(), "{name} has no further test");
        Job::new(&name, Work::Tests(Arc::new(planted), added)).run(build, false, tally)?;
    }
    Ok(())
}

/// Runs a test program, and kills it on an interrupt or if no test ends for the time `limit`.
fn supervise(
    command: &mut Command,
    limit: Duration,
    is_interrupted: impl Fn() -> bool,
) -> Result<Outcome> {
    // A killed program cannot remove its files. Some of its servers run as other users.
    let temporary = tempfile::tempdir().context("cannot create a temporary folder")?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o1777))?;
    command.env("TMPDIR", temporary.path());
    // The output goes to a file, because a leaked child process could keep a pipe open forever.
    let log = NamedTempFile::new().context("cannot create the test output file")?;
    let read = || fs::read(&log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    // Apart, so that no log line lands in the line of a verdict.
    let errors = NamedTempFile::new().context("cannot create the test output file")?;
    command.stdin(Stdio::null()).stdout(log.reopen()?).stderr(errors.reopen()?);
    let mut child = command.spawn().context("cannot start the test program")?;
    let meter = Meter::start();
    let mut deadline = Instant::now() + limit;
    let mut ended = 0;
    let failure = loop {
        if let Some(status) = cost::try_wait(&mut child)? {
            break (!status.success()).then(|| status.to_string());
        }
        if is_interrupted() {
            kill_tree(child)?;
            break Some("interrupted".to_owned());
        }
        if Instant::now() > deadline {
            let before = std::mem::replace(&mut ended, verdicts(&read()?).len());
            if ended == before {
                kill_tree(child)?;
                break Some(format!("killed, because no test has ended for {limit:?}"));
            }
            deadline += limit;
        }
        let pause = meter.read().elapsed / 10;
        std::thread::sleep(pause.clamp(Duration::from_millis(2), Duration::from_millis(100)));
    };
    let errors = String::from_utf8_lossy(&fs::read(errors)?).into_owned();
    Ok(Outcome { failure, output: read()?, errors, cost: meter.read() })
}

/// Kills a test with its servers. A process group would not get the terminal's Ctrl-C.
fn kill_tree(child: Child) -> Result<()> {
    let table = Command::new("ps").args(["-A", "-o", "ppid=", "-o", "pid="]).output();
    let table = String::from_utf8(table.map(|table| table.stdout).unwrap_or_default())?;
    let rows = table.lines().filter_map(|row| row.trim().split_once(' '));
    let mut unvisited = vec![child.id().to_string()];
    let mut kill = Command::new("sh");
    kill.args(["-c", "kill -KILL \"$@\"", "sh"]);
    while let Some(process) = unvisited.pop() {
        let children = rows.clone().filter(|(parent, _)| *parent == process);
        unvisited.extend(children.map(|(_, child)| child.trim().to_owned()));
        kill.arg(process);
    }
    kill.status()?;
    cost::wait(child)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_fails_or_hangs_is_a_failure() {
        let failure = |script, limit| {
            supervise(Command::new("sh").args(["-c", script]), limit, || false)
                .expect("it starts")
                .failure
        };
        assert_eq!(failure("true", LIMIT), None);
        assert!(failure("false", LIMIT).is_some());
        let hung = failure("exec sleep 600", Duration::from_millis(10));
        assert!(hung.is_some_and(|reason| reason.starts_with("killed")));
    }

    #[test]
    fn an_interrupted_program_is_killed_and_leaves_no_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let started = folder.path().join("started");
        let script = r#"mktemp "$TMPDIR/XXXXXX" && touch "$0" && exec sleep 600"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(&started);
        let outcome = supervise(&mut shell, LIMIT, || started.exists()).expect("it starts");
        assert_eq!(outcome.failure.as_deref(), Some("interrupted"));
        assert!(!PathBuf::from(outcome.output.trim()).exists());
    }
}
