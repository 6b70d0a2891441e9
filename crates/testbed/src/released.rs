//! The released way to find a program, with which a test could pass without running.

#![allow(missing_docs, reason = "each deprecation names the replacement")]
#![expect(deprecated, reason = "these functions call each other")]

use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::clean_command;
use crate::needs::{IN_A_SOAK, is_soak, need, system_folders};

/// Like [`clean_command`], but passes on `ALTHING_CONSENSUS`.
#[deprecated(note = "use `clean_command` and `ALTHING_TEST_CONSENSUS`")]
pub fn althing_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = clean_command(program);
    if let Some(protocol) = std::env::var_os("ALTHING_CONSENSUS") {
        command.env("ALTHING_CONSENSUS", protocol);
    }
    command
}

#[deprecated(note = "use `need` or `program`")]
pub fn tool(test: &str, name: &str, package: &str) -> Option<PathBuf> {
    let mut files = system_folders().into_iter().map(|folder| folder.join(name));
    let found = files.find(|file| file.is_file());
    if found.is_none() {
        skip(test, &format!("{name} is not installed (Debian: apt-get install {package})"));
    }
    found
}

#[deprecated(note = "use `need` or `program`")]
pub fn etcd_3_5(test: &str, program: &str) -> Option<PathBuf> {
    find(test, "etcd-3.5", program)
}

#[deprecated(note = "use `need` or `program`")]
pub fn etcd_3_6(test: &str, program: &str) -> Option<PathBuf> {
    find(test, "etcd-3.6", program)
}

#[deprecated(note = "use `need` or `program`")]
pub fn etcd_3_7(test: &str, program: &str) -> Option<PathBuf> {
    find(test, "etcd-3.7", program)
}

#[deprecated(note = "use `need` or `program`")]
pub fn kubernetes(test: &str, program: &str) -> Option<PathBuf> {
    find(test, "kubernetes", program)
}

#[deprecated(note = "use `need` or `program`")]
pub fn valkey(test: &str, program: &str) -> Option<PathBuf> {
    find(test, "valkey", program)
}

#[deprecated(note = "use `need` or `program`")]
pub fn rabbitmq(test: &str, program: &str) -> Option<PathBuf> {
    find(test, "rabbitmq", program)
}

#[deprecated(note = "use `need` or `program`")]
pub fn mysql(test: &str) -> Option<PathBuf> {
    find(test, "mysql", "mysqld")
}

#[deprecated(note = "use `need` or `program`")]
pub fn nats(test: &str) -> Option<PathBuf> {
    find(test, "nats", "nats-server")
}

#[deprecated(note = "use `need` or `program`")]
pub fn nats_current(test: &str) -> Option<PathBuf> {
    find(test, "nats-current", "nats-server")
}

#[deprecated(note = "use `need` or `program`")]
pub fn lab_page(test: &str) -> Option<PathBuf> {
    find(test, "lab", "lab.html")
}

#[deprecated(note = "use `need` or `program`")]
pub fn kafka(test: &str) -> Option<PathBuf> {
    folder(test, "kafka")
}

#[deprecated(note = "use `need` or `program`")]
pub fn jetcd(test: &str) -> Option<PathBuf> {
    folder(test, "jetcd")
}

#[deprecated(note = "use `need` or `program`")]
pub fn other_althing(test: &str, name: &str) -> Option<PathBuf> {
    let build = IN_A_SOAK.iter().find(|need| need.name.strip_prefix("althing-") == Some(name));
    find(test, build.filter(|_| is_soak())?.name, "althing")
}

/// Prints `SKIPPED: test: reason`, and appends that line to the file named by `ALTHING_SKIPPED`.
///
/// # Panics
/// Panics if the variable is set and the file cannot be written.
#[deprecated(note = "mark the test with `#[ignore]` and its needs")]
pub fn skip(test: &str, reason: &str) {
    let line = format!("SKIPPED: {test}: {reason}\n");
    eprint!("{line}");
    if let Some(path) = std::env::var_os("ALTHING_SKIPPED") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("the file in ALTHING_SKIPPED is writable");
    }
}

/// Returns the name of the running test binary without Cargo's hash suffix.
pub fn test_binary_name() -> String {
    let program = std::env::args().next().unwrap_or_default();
    let stem = Path::new(&program).file_stem().unwrap_or_default().to_string_lossy();
    stem.rsplit_once('-').map_or(&*stem, |(name, _)| name).to_owned()
}

fn find(test: &str, name: &str, file: &str) -> Option<PathBuf> {
    or_skip(test, name, need(name).find(file))
}

fn folder(test: &str, name: &str) -> Option<PathBuf> {
    or_skip(test, name, need(name).find_folder())
}

fn or_skip(test: &str, name: &str, found: Option<PathBuf>) -> Option<PathBuf> {
    if found.is_none() {
        skip(test, &format!("{name} is not in the target folder"));
    }
    found
}
