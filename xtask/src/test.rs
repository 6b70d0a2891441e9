//! Runs all tests and lists the skipped ones, so that no test is skipped unnoticed.
//!
//! A test that lacks a tool appends a line `SKIPPED: its name: why` to the file that the
//! environment variable `ALTHING_SKIPPED` names, and returns.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context as _, Result};
use tempfile::NamedTempFile;

use crate::command::{cargo, find_in_path, is_env_flag_set, nice, succeeds, timed};
use crate::program::{EnvVar, Priority, Program};
use crate::tally::Tally;
use crate::{clients, lab, other_builds, python, schedule, servers};

/// External tools that the tests need: program, Debian package and purpose.
const TOOLS: [(&str, &str, &str); 23] = [
    ("etcdctl", "etcd-client", "the tests that speak to Althing with etcd's own client"),
    ("etcd", "etcd-server", "the tests that compare Althing with etcd"),
    ("ip", "iproute2", "the tests that start Althing in a private network namespace"),
    ("curl", "curl", "the tests of etcd's TLS flags"),
    ("patroni", "patroni", "the test in which Patroni keeps a pair of PostgreSQL servers"),
    ("psql", "postgresql", "the test in which Patroni keeps a pair of PostgreSQL servers"),
    ("npm", "npm", "the test that speaks to Althing from Node.js"),
    ("systemd-analyze", "systemd", "the test of the unit that systemd starts"),
    ("nginx", "nginx-light", "the tests that compare owners of keys with those of nginx"),
    ("memcached", "memcached", "the test that kills one of several memcached servers"),
    (ZOOKEEPER_JAR, "zookeeper", "the suite of all engines on ZooKeeper"),
    ("redis-server", "redis-server", "the suite of all engines on Redis"),
    ("mariadbd", "mariadb-server", "the suite of all engines on MariaDB"),
    ("/usr/lib/galera/libgalera_smm.so", "galera-4", "the test of queues on Galera"),
    ("setfacl", "acl", "the tests of the permissions of fetched files"),
    ("bindfs", "bindfs", "the tests of fetches on a shared disk"),
    ("mvn", "maven", "the suite of queues on Kafka"),
    ("javac", "default-jdk-headless", "the test that speaks to Althing from Java"),
    ("chromium", "chromium", "the tests of the lab and the console"),
    ("pgbouncer", "pgbouncer", "the test of PostgreSQL behind a pooler"),
    ("openssl", "openssl", "the tests that reach engines with a certificate"),
    ("parallel", "parallel", "the test that compares `althing run` with GNU parallel"),
    ("valgrind", "valgrind", "the test that counts the instructions of the hot paths"),
];

/// ZooKeeper has no executable in `PATH`, so its jar is looked up instead.
const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";

const OPENSSL_HEADER: &str = "/usr/include/openssl/ssl.h";

/// The environment variable that enables long soak tests.
const SOAK_ENV_VAR: &str = "ALTHING_SOAK";

/// Command-line options of `cargo xtask test`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    check: bool,
    no_skip: bool,
    soak: bool,
    only_python: bool,
    cargo_arguments: Vec<String>,
}

impl Options {
    /// Parses the arguments after `test`. The error names an unknown option.
    pub(crate) fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self { no_skip: is_env_flag_set("CI"), ..Self::default() };
        for (position, argument) in arguments.iter().enumerate() {
            match argument.as_str() {
                "--check" => options.check = true,
                "--no-skip" => options.no_skip = true,
                "--soak" => options.soak = true,
                "--python" => options.only_python = true,
                "--" => {
                    options.cargo_arguments = arguments[position + 1..].to_vec();
                    break;
                }
                other => return Err(format!("`test` has no option `{other}`")),
            }
        }
        if options.check && !options.cargo_arguments.is_empty() {
            return Err("`--check` runs beside all tests, so it takes no ARGS".to_owned());
        }
        Ok(options)
    }
}

/// Runs the tests. Returns `false` if one failed, or was skipped under `--no-skip`.
pub(crate) fn run(root: &Path, options: &Options) -> Result<bool> {
    let runs_all = options.cargo_arguments.is_empty() && !options.only_python;
    // The build needs it, for Kafka's TLS.
    if !Path::new(OPENSSL_HEADER).exists() && can_apt_install() {
        install(&["libssl-dev", "pkg-config"]);
    }
    if options.soak && !options.only_python {
        timed("building other versions", || other_builds::install(root))?;
    }
    // Downloads leave the cores idle, so the tests are built meanwhile.
    let (skipped, programs) = thread::scope(|scope| {
        let installing = scope.spawn(|| timed("installing", || install_all(root, options)));
        let build = || Program::build(root, &["--workspace"], Priority::Normal);
        let programs = runs_all.then(|| timed("building the tests", build));
        (installing.join().expect("installing does not panic"), programs.transpose())
    });
    let mut skipped = skipped?;
    let file = NamedTempFile::new().context("cannot create the list of skipped tests")?;
    let short = [("ALTHING_SKIPPED", file.path().as_os_str())];
    let mut variables = short.to_vec();
    if options.soak {
        variables.push((SOAK_ENV_VAR, "1".as_ref()));
    }
    let (passed, tally) = match programs? {
        Some(None) => return Ok(false),
        None if !options.only_python => {
            let arguments: Vec<&str> = options.cargo_arguments.iter().map(String::as_str).collect();
            run_cargo_test(root, &arguments, &variables)?
        }
        programs => {
            run_with_python(root, options, &mut skipped, |python| match programs.flatten() {
                Some(programs) => schedule::run_all(root, programs, &variables, &short, python),
                None => {
                    python();
                    Ok((true, Tally::default()))
                }
            })?
        }
    };
    let reported =
        std::fs::read_to_string(file.path()).context("cannot read the list of skipped tests")?;
    skipped.extend(reported.lines().map(str::to_owned));
    skipped.extend(tally.ignored.iter().map(|test| format!("SKIPPED: {test}: marked #[ignore]")));
    skipped.sort();
    skipped.dedup();

    println!("\n{} tests passed, {} failed, {} skipped", tally.passed, tally.failed, skipped.len());
    for line in &skipped {
        println!("{line}");
    }
    let allowed = [clients::SKIP_REASON, servers::SKIP_REASON];
    let must_run = |line: &String| !allowed.iter().any(|reason| line.contains(reason));
    if options.no_skip && skipped.iter().any(must_run) {
        println!("FAILED: every test must run here (--no-skip, or CI is set)");
        return Ok(false);
    }
    Ok(passed)
}

/// Calls `run_rust`, which calls its argument when the Python tests may start. Tests mostly wait
/// for servers, so the wheel is built and the static checks run meanwhile, at the lowest priority.
fn run_with_python(
    root: &Path,
    options: &Options,
    skipped: &mut Vec<String>,
    run_rust: impl FnOnce(Box<dyn FnOnce() + '_>) -> Result<(bool, Tally)>,
) -> Result<(bool, Tally)> {
    let (built, wheel) = mpsc::channel();
    thread::scope(|scope| {
        let checked = scope.spawn(move || {
            let _ = built.send(timed("building the wheel", || python::build(root, options.soak)));
            let mut check = nice(&cargo(root, &["xtask", "check"]));
            if options.check { timed("checking", || succeeds(&mut check)) } else { Ok(true) }
        });
        let mut python = Ok(None);
        let test_wheel = || {
            let test = |wheel| timed("testing Python", || python::test(root, wheel));
            wheel.recv()??.map(test).transpose()
        };
        let (mut passed, mut tally) = run_rust(Box::new(|| python = test_wheel()))?;
        if let Some((succeeded, counts)) = python? {
            passed &= succeeded;
            tally.passed += counts.passed;
            tally.failed += counts.failed;
        } else {
            skipped.push(format!("SKIPPED: crates/python: pytest {}", servers::SKIP_REASON));
        }
        if !checked.join().expect("checking does not panic")? {
            println!("FAILED: cargo xtask check");
            passed = false;
        }
        Ok((passed, tally))
    })
}

/// Installs what the tests need, and builds the lab. Returns a `SKIPPED` line for what is missing.
fn install_all(root: &Path, options: &Options) -> Result<Vec<String>> {
    let mut skipped = install_tools_and_list_missing();
    clients::install(root)?;
    servers::install(root)?;
    python::install_tools(root)?;
    if !options.only_python
        && let Err(error) = lab::build(root)
    {
        skipped.push(format!("SKIPPED: the lab: {error:#}"));
    }
    Ok(skipped)
}

/// Installs missing tools if possible. Returns a `SKIPPED` line for each tool that is still
/// missing.
fn install_tools_and_list_missing() -> Vec<String> {
    let missing = || TOOLS.iter().filter(|(program, ..)| find_tool(program).is_none());
    let packages: Vec<&str> = missing().map(|(_, package, _)| *package).collect();
    if !packages.is_empty() && can_apt_install() {
        install(&packages);
    }
    let name = |(program, package, purpose): &(&str, &str, &str)| {
        format!(
            "SKIPPED: {program}: not found; needed by {purpose} (Debian: apt-get install \
             {package})"
        )
    };
    missing().map(name).collect()
}

/// Also searches `/usr/sbin`, which holds some Debian servers and is not in every `PATH`.
fn find_tool(program: &str) -> Option<PathBuf> {
    find_in_path(program)
        .or_else(|| Some(Path::new("/usr/sbin").join(program)).filter(|p| p.is_file()))
}

/// Returns whether this process runs as root on Debian or a derivative.
fn can_apt_install() -> bool {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let is_debian = release
        .lines()
        .filter_map(|line| line.strip_prefix("ID=").or_else(|| line.strip_prefix("ID_LIKE=")))
        .any(|value| value.trim_matches('"').split(' ').any(|id| id == "debian"));
    let user = Command::new("id").arg("-u").output();
    let is_root = user.is_ok_and(|output| output.stdout.trim_ascii() == b"0");
    is_debian && is_root && find_in_path("apt-get").is_some()
}

/// Installs `packages` with apt. A failure is printed and later reported as a missing tool.
fn install(packages: &[&str]) {
    println!("installing {}", packages.join(", "));
    let apt_get = |arguments: &[&str]| {
        let mut command = Command::new("apt-get");
        command.env("DEBIAN_FRONTEND", "noninteractive").args(arguments).stdout(Stdio::null());
        succeeds(&mut command).unwrap_or(false)
    };
    let mut arguments = vec!["install", "--yes", "--quiet", "--no-install-recommends"];
    arguments.extend(packages);
    // A fresh container has no package lists, so a failure is retried after `apt-get update`.
    let installed = apt_get(&arguments) || (apt_get(&["update", "--quiet"]) && apt_get(&arguments));
    if !installed {
        println!("cannot install {}", packages.join(", "));
    }
}

/// Runs `cargo test` with `arguments`, on the whole workspace unless they select packages. Forwards
/// the output and counts the results.
fn run_cargo_test(
    root: &Path,
    arguments: &[&str],
    variables: &[EnvVar<'_>],
) -> Result<(bool, Tally)> {
    let mut command = cargo(root, &["test", "--locked", "--no-fail-fast"]);
    if !arguments.iter().any(|argument| matches!(*argument, "-p" | "--package")) {
        command.arg("--workspace");
    }
    command.args(arguments).envs(variables.iter().copied()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start cargo to run the tests")?;
    let output = child.stdout.take().expect("stdout is piped");
    let mut tally = Tally::default();
    for line in BufReader::new(output).split(b'\n') {
        let line = line.context("cannot read the test output")?;
        let line = String::from_utf8_lossy(&line);
        println!("{line}");
        tally.add_line(&line);
    }
    Ok((child.wait()?.success(), tally))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[&str]) -> Result<Options, String> {
        Options::parse(&arguments.iter().map(|a| (*a).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn what_follows_two_dashes_is_passed_on() {
        let options = parse(&["--soak", "--no-skip", "--", "-p", "xtask", "--soak"]);
        let options = options.expect("known options");
        assert!(options.soak && options.no_skip);
        assert_eq!(options.cargo_arguments, ["-p", "xtask", "--soak"]);
        assert!(parse(&["--sake"]).expect_err("unknown").contains("--sake"));
    }
}
