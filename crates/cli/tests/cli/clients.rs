//! Runs unmodified etcd clients in other languages, through the scripts in `clients`. The scripts
//! also run against etcd, which shows whether a failure is in Althing or in the script.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::support::{self, TEST_TIMEOUT, skip, systems};

/// Returns the folder where `cargo xtask test` installs the PyPI and npm packages.
fn installed() -> PathBuf {
    let targets = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("a parent folder");
    targets.join("clients")
}

/// Reports `test` as skipped unless the clients are there.
fn are_installed(test: &str, interpreter: &Path) -> bool {
    let is_complete = interpreter.exists() && installed().join("complete").exists();
    if !is_complete {
        skip(
            test,
            "the clients are not installed (`cargo xtask test` installs them from PyPI and npm)",
        );
    }
    is_complete
}

/// Returns the interpreter that has the clients from PyPI.
pub(crate) fn python(test: &str) -> Option<PathBuf> {
    Some(installed().join("python/bin/python")).filter(|it| are_installed(test, it))
}

/// Runs a script against Althing and etcd. `words` are the arguments before the endpoint.
fn works(test: &str, interpreter: &Path, script: &str, words: &[&str]) {
    if are_installed(test, interpreter) {
        runs(test, interpreter, &[], script, words);
    }
}

fn runs(test: &str, interpreter: &Path, options: &[&str], script: &str, words: &[&str]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    for system in systems(test) {
        let mut program = Command::new(interpreter)
            .args(options)
            .arg(&script)
            .args(words)
            .arg(&system.endpoint)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it is installed");
        let start = Instant::now();
        while program.try_wait().expect("the child's status").is_none() {
            if start.elapsed() > TEST_TIMEOUT {
                program.kill().expect("the process runs");
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let output = program.wait_with_output().expect("it has ended");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.ends_with("ok\n"), "{system:?}: {output:?}");
    }
}

#[test]
fn etcd3gw_over_the_gateway() {
    let python = installed().join("python/bin/python");
    works("etcd3gw_over_the_gateway", &python, "python_gateway.py", &[]);
}

#[test]
fn aetcd_over_grpc() {
    let python = installed().join("python/bin/python");
    works("aetcd_over_grpc", &python, "python_grpc.py", &[]);
}

#[test]
fn etcd3_for_node_over_grpc() {
    let test = "etcd3_for_node_over_grpc";
    let Some(node) = support::tool(test, "node", "npm") else { return };
    let modules = installed().join("node");
    works(test, &node, "node.mjs", &[&modules.display().to_string()]);
}

#[test]
fn jetcd_over_grpc() {
    let test = "jetcd_over_grpc";
    let Some(jars) = althing_testbed::jetcd(test) else { return };
    let Some(java) = support::tool(test, "java", "default-jdk-headless") else { return };
    runs(test, &java, &["--class-path", &format!("{}/*", jars.display())], "Jetcd.java", &[]);
}
