//! Decides which tests run, which run again on another protocol or version, and in which process.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_testbed::need;
use althing_testbed::needs::Need;
use anyhow::Result;

use super::job::{Job, Work};
use super::program::{Build, Needs, Program, Tests};
use super::tally::Tally;
use super::{Options, pytest};
use crate::install::Installer;

/// The modules of the command's tests whose result may depend on the consensus protocol.
const REPEATED_ON_PAXOS: &str = "bootstrap catch_up coordination corruption elect etcdctl identity \
                                 kill lease lock maintenance members misuse snapshot users watch";

/// Of those, the ones that only a soak repeats. `node/api` has these features on Multi-Paxos.
const REPEATED_IN_SOAK: [&str; 6] = ["elect", "etcdctl", "lease", "lock", "users", "watch"];

/// The oldest and newest versions of each engine, and the groups of the suites that a soak runs on
/// them. Such a need is named after the one that it replaces.
const VERSIONS: [(&str, &[&str]); 12] = [
    ("kafka-3.9", &["kafka"]),
    // Queues refuse it.
    ("mariadb-10.5", &["conformance/locks mariadb", "conformance/transactions mariadb"]),
    ("mariadb-11.8", &["mariadb", "outbox"]),
    ("mysql-8.0", &["mysql", "outbox"]),
    ("postgres-12", &["postgres", "mariadb"]),
    ("postgres-14", &["postgres_advisory"]),
    ("postgres-18", &["postgres", "postgres_advisory", "mariadb", "outbox"]),
    ("rabbitmq-4.1", &["rabbitmq"]),
    ("redis-6.2", &["redis", "redis_sentinel", "redis_cluster"]),
    ("redis-8", &["redis", "redis_sentinel", "redis_cluster"]),
    ("zookeeper-3.5", &["zookeeper"]),
    ("zookeeper-3.9", &["zookeeper"]),
];

/// What a test runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Variant {
    Usual,
    Paxos,
    Version(&'static str),
}

/// The chosen jobs.
pub(super) struct Plan {
    jobs: Vec<Job>,
    /// The names of the chosen tests, in all parts.
    pub(super) names: Vec<String>,
    /// The names of the tests that only a soak would choose.
    pub(super) left_to_soak: Vec<String>,
}

impl Plan {
    /// Builds the test programs, and chooses among their tests, except those that are `done`.
    pub(super) fn new(build: &Build<'_>, options: &Options, done: &Tests) -> Result<Self> {
        let mut plan = Self { jobs: Vec::new(), names: Vec::new(), left_to_soak: Vec::new() };
        let has = |flag| build.has_flag(flag);
        if options.only_python || build.arguments.is_empty() && options.chooses("python") {
            plan.add_whole("python", Work::Python);
        }
        if !options.only_python && !has("--doc") {
            for program in build.programs(&mut build.cargo_for_selection("test --no-run"))? {
                plan.add(&Arc::new(program), options, done);
            }
        }
        let has_targets = ["--test", "--lib", "--bin", "--example", "--all-targets"].map(has);
        let has_doctests = !options.only_python && !has_targets.contains(&true);
        if has_doctests && !options.follows_cargo_test() && options.chooses("doctests") {
            plan.add_whole("doctests", Work::Doctests);
        }
        options.check_filters(&plan.names, &plan.left_to_soak)?;
        let mut positions = 0..;
        plan.jobs.retain(|_| positions.next().is_some_and(|next| options.is_in_part(next)));
        Ok(plan)
    }

    pub(super) fn needs(&self) -> Vec<&'static Need> {
        let names = self.jobs.iter().flat_map(|job| match job.work {
            Work::Python => pytest::SERVERS.into(),
            _ => job.needs.clone(),
        });
        Needs::from_iter(names).into_iter().map(need).collect()
    }

    pub(super) fn has_need(&self, name: &str) -> bool {
        self.jobs.iter().any(|job| job.needs.contains(name))
    }

    /// Returns the jobs that have all that they need, and records the others as skipped.
    pub(super) fn into_runnable(self, installer: &mut Installer<'_>, tally: &Tally) -> Vec<Job> {
        let mut runnable = Vec::new();
        for mut job in self.jobs {
            if let Err(why) = job.needs.iter().try_for_each(|name| installer.provide(need(name))) {
                tally.skip(&job.name, job.test_count().unwrap_or(1), &why);
                continue;
            }
            let passed_on = match (&job.work, job.variant) {
                (Work::Python, _) => pytest::SERVERS.to_vec(),
                (_, Variant::Version(version)) => vec![version],
                _ => Vec::new(),
            };
            for name in passed_on {
                let variable = need(without_version(name)).variable();
                job.folders.extend(installer.folder_of(need(name)).map(|path| (variable, path)));
            }
            runnable.push(job);
        }
        runnable
    }

    fn add_whole(&mut self, name: &str, work: Work) {
        self.names.push(name.to_owned());
        self.jobs.push(Job::new(name, work));
    }

    /// Gives each test a job. Tests of a suite share one if they have the same group and needs.
    fn add(&mut self, program: &Arc<Program>, options: &Options, done: &Tests) {
        let mut jobs: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (test, needs) in &program.tests {
            let group = test.split("::").next().unwrap_or(test);
            let is_done = done.contains(&(program.name.clone(), test.clone()));
            for variant in variants(program, group, needs) {
                if variant == Variant::Usual && is_done {
                    continue;
                }
                let mut needs = needs.clone();
                if let Variant::Version(version) = variant {
                    needs.extend([version, "soak"]);
                }
                let is_long = program.name == "cli/cli" && REPEATED_IN_SOAK.contains(&group);
                if variant == Variant::Paxos && is_long {
                    needs.insert("soak");
                }
                let full_name = variant.name(program, test);
                if !options.chooses(&full_name) {
                    continue;
                }
                if needs.remove("soak") && !options.soak {
                    self.left_to_soak.push(full_name);
                    continue;
                }
                self.names.push(full_name);
                let name = variant.name(program, if program.is_suite() { group } else { test });
                jobs.entry((variant, name, needs)).or_default().push(test.clone());
            }
        }
        for ((variant, name, needs), tests) in jobs {
            let is_planted = needs.contains("planted-bugs");
            let work = if is_planted { Work::Planted } else { Work::Tests(program.clone(), tests) };
            self.jobs.push(Job { needs, variant, ..Job::new(&name, work) });
        }
    }
}

impl Variant {
    fn name(self, program: &Program, test: &str) -> String {
        let program = &program.name;
        match self {
            Self::Usual => format!("{program} {test}"),
            Self::Paxos => format!("{program} {test} on Multi-Paxos"),
            Self::Version(version) => format!("{program} {test} on {version}"),
        }
    }
}

fn variants(program: &Program, group: &str, needs: &Needs) -> Vec<Variant> {
    let mut variants = vec![Variant::Usual];
    let is_listed = REPEATED_ON_PAXOS.split(' ').any(|module| module == group);
    let depends_on_protocol = match program.name.as_str() {
        "node/api" => group != "rights",
        "cli/cli" => is_listed,
        _ => false,
    };
    if depends_on_protocol && !needs.contains("etcd") && !needs.contains("soak") {
        variants.push(Variant::Paxos);
    }
    for (version, groups) in VERSIONS {
        let uses_it = needs.contains(without_version(version));
        let with_suite = format!("{} {group}", program.name);
        let is_listed = groups.contains(&group) || groups.contains(&with_suite.as_str());
        if program.is_suite() && is_listed && uses_it {
            variants.push(Variant::Version(version));
        }
    }
    variants
}

fn without_version(name: &str) -> &str {
    name.split('-').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_module_and_version_that_is_named_is_there() {
        for module in REPEATED_ON_PAXOS.split(' ') {
            let path = crate::root().join("crates/cli/tests/cli").join(module);
            assert!(path.exists() || path.with_extension("rs").exists(), "{module}");
        }
        for (version, _) in VERSIONS {
            assert_eq!(need(version).file, need(without_version(version)).file);
        }
    }
}
