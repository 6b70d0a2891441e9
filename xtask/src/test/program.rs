//! Builds the test programs, and asks them for their tests and what those need.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use althing_testbed::{need, without_package_variables};
use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use super::Options;
use super::tally::{Verdict, verdicts};
use crate::command::{cargo, text_of};
use crate::features;

/// Programs whose tests share servers. Their harness is `crates/conformance/src/suite.rs`.
const SUITES: [&str; 3] = ["conformance/locks", "conformance/queues", "conformance/transactions"];

/// Names in the catalog of needs.
pub(super) type Needs = BTreeSet<&'static str>;

/// Pairs of a program's name and a test's.
pub(super) type Tests = BTreeSet<(String, String)>;

/// What cargo builds in this run.
pub(super) struct Build<'a> {
    pub(super) root: &'a Path,
    pub(super) arguments: &'a [String],
    pub(super) has_kafka: bool,
    /// The features that add the tests which `cargo test` does not compile, as `CRATE/FEATURE`.
    further_tests: Vec<String>,
}

/// A built test executable.
#[derive(Debug)]
pub(super) struct Program {
    /// The folder of its crate, and its name unless it has the unit tests: `node/api`.
    pub(super) name: String,
    pub(super) tests: BTreeMap<String, Needs>,
    file: PathBuf,
    /// The package folder, used as the working directory.
    folder: PathBuf,
}

impl<'a> Build<'a> {
    pub(super) fn new(root: &'a Path, options: &'a Options) -> Result<Self> {
        let arguments = &options.cargo_arguments;
        let mut build = Self { root, arguments, has_kafka: false, further_tests: Vec::new() };

        // `soak` is a feature of crates far below, and would compile nearly all others again.
        let adds_tests = |feature: &&String| match feature.split_once('/') {
            Some((package, "servers")) => build.selects(package),
            Some((package, "soak")) => build.selects(package) && options.soak,
            _ => false,
        };
        build.further_tests = features::list(root)?.iter().filter(adds_tests).cloned().collect();
        Ok(build)
    }

    /// Returns cargo with these words and the features of the run, so that it reuses the build.
    pub(super) fn cargo(&self, words: &str) -> Command {
        let mut command = cargo(self.root, &Vec::from_iter(words.split(' ')));
        command.arg("--locked").arg(self.features());
        command
    }

    /// Like [`Self::cargo`], for the crates and targets that the arguments select.
    pub(super) fn cargo_for_selection(&self, words: &str) -> Command {
        let mut command = self.cargo(words);
        let names_crates = self.lists_packages() || self.has_flag("--workspace");
        command.args((!names_crates).then_some("--workspace")).args(self.arguments);
        command
    }

    /// Returns cargo's option with the features of the run.
    pub(super) fn features(&self) -> String {
        let kafka = self.has_kafka.then_some("althing-conformance/kafka");
        let features = self.further_tests.iter().map(String::as_str).chain(kafka);
        format!("--features={}", Vec::from_iter(features).join(","))
    }

    /// Returns whether the arguments select this crate.
    pub(super) fn selects(&self, package: &str) -> bool {
        let is_named = self.arguments.iter().any(|word| word.ends_with(package));
        // Without a list of packages, the name follows `--exclude`.
        is_named == self.lists_packages()
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.arguments.iter().any(|word| word.starts_with(flag))
    }

    fn lists_packages(&self) -> bool {
        self.has_flag("-p") || self.has_flag("--package")
    }

    /// Returns the tests that a plain `cargo test` runs. Fails if it compiles others too.
    pub(super) fn tests_of_cargo_test(&self) -> Result<Tests> {
        let mut tests = Tests::new();
        for program in self.programs(&mut cargo(self.root, &["test", "--no-run", "--locked"]))? {
            for (test, needs) in program.tests {
                // The system is the one need that no feature can express.
                ensure!(
                    needs.iter().all(|need| *need == "linux"),
                    "`cargo test` compiles and ignores {} {test}; give it \
                     #[cfg(feature = \"servers\")]",
                    program.name
                );
                tests.extend(needs.is_empty().then(|| (program.name.clone(), test)));
            }
        }
        Ok(tests)
    }

    /// Runs a `cargo test --no-run`, and returns its programs.
    pub(super) fn programs(&self, command: &mut Command) -> Result<Vec<Program>> {
        let messages = text_of(command.arg("--message-format=json-render-diagnostics"))?;
        let mut programs: Vec<_> = messages.lines().filter_map(Program::of_message).collect();
        programs.sort_by(|one, other| one.name.cmp(&other.name));
        for program in &mut programs {
            program.list_tests().with_context(|| format!("cannot list {}", program.name))?;
        }
        // The suites start the command, which cargo builds only for its own tests.
        let has = |name| programs.iter().any(|program| program.name.starts_with(name));
        if has("conformance/") && !has("cli/cli") {
            text_of(&mut self.cargo("build --bin althing"))?;
        }
        Ok(programs)
    }
}

impl Program {
    pub(super) fn is_suite(&self) -> bool {
        SUITES.contains(&self.name.as_str())
    }

    /// Returns the command that selects exactly these tests.
    pub(super) fn command_for(&self, tests: &[String]) -> Command {
        let mut command = self.command();
        command.arg("--exact");
        if self.is_suite() {
            // That harness takes only one name.
            let others = self.tests.keys().filter(|test| !tests.contains(test));
            command.args(others.map(|test| format!("--skip={test}")));
        } else {
            command.args(tests);
        }
        command
    }

    fn command(&self) -> Command {
        let mut command = without_package_variables(Command::new(&self.file));
        command.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder);
        command
    }

    /// Parses one JSON message from cargo. Returns `None` unless it describes a test executable.
    fn of_message(message: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(message).ok()?;
        if message["profile"]["test"] != true {
            return None;
        }
        let folder = Path::new(message["manifest_path"].as_str()?).parent()?;
        let mut name = folder.file_name()?.to_str()?.to_owned();
        if message["target"]["kind"][0] == "test" {
            name = format!("{name}/{}", message["target"]["name"].as_str()?);
        }
        let file = message["executable"].as_str()?.into();
        Some(Self { name, tests: BTreeMap::new(), file, folder: folder.to_owned() })
    }

    fn list_tests(&mut self) -> Result<()> {
        self.tests = self.names(&[])?.into_iter().map(|test| (test, Needs::new())).collect();
        let ignored = self.names(&["--ignored"])?;
        if ignored.is_empty() {
            return Ok(());
        }
        // A list has no reasons. A run of the ignored tests prints them, and does nothing else.
        for (test, verdict) in verdicts(&text_of(&mut self.command_for(&ignored))?) {
            match verdict {
                Verdict::Ignored(reason) if let Some(names) = reason.strip_prefix("needs ") => {
                    self.tests.insert(test.to_owned(), with_their_bases(names.split(", ")));
                }
                _ => bail!("{test} is ignored without a reason such as \"needs postgres\""),
            }
        }
        Ok(())
    }

    fn names(&self, options: &[&str]) -> Result<Vec<String>> {
        let list = text_of(self.command().args(["--list", "--format=terse"]).args(options))?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}

fn with_their_bases<'a>(names: impl Iterator<Item = &'a str>) -> Needs {
    names.map(need).flat_map(|need| need.runs_on.iter().copied().chain([need.name])).collect()
}
