//! The rules for Rust files.

use super::{File, Finding};

/// Maximum number of lines in a file, before its tests.
const LINES_MAX: usize = 1000;
/// Maximum line width in characters. rustfmt leaves comments and strings alone.
const COLUMNS_MAX: usize = 100;
/// The code that may ask for the operating system. Python's module replaces calls of the C library.
const KNOWS_THE_SYSTEM: [&str; 4] = ["os/", "python/", "conformance/", "testbed/"];
/// The crates whose logs have the targets of another crate.
const INNER_CRATES: [&str; 8] = [
    "client",
    "engines-etcd",
    "engines-memory",
    "engines-sql",
    "share",
    "tasks",
    "transaction",
    "work",
];

pub(crate) fn check(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut find = |line, message: &str| findings.push(Finding::new(&file.path, line, message));
    if file.text.lines().take_while(|line| *line != "mod tests {").count() > LINES_MAX {
        find(0, "too many lines; split it into one file per responsibility");
    }
    let is_test = file.path.contains("/tests/") || file.path.ends_with("/tests.rs");
    if file.path.contains("/src/") && !is_test && !file.text.starts_with("//!") {
        find(1, "no module header; start the file with a `//!` line that names its job");
    }
    let is_portable = file.path.strip_prefix("crates/").is_some_and(|path| {
        path.contains("/src/") && !KNOWS_THE_SYSTEM.iter().any(|name| path.starts_with(name))
    });
    let is_inner =
        INNER_CRATES.iter().any(|name| file.path.starts_with(&format!("crates/{name}/src")));

    for (number, line) in (1..).zip(file.text.lines()) {
        let is_particular = line.contains("\"/proc") || line.contains("target_os");
        if is_portable && is_particular && !is_test && !line.contains("(test,") {
            find(number, "this is particular to one system; move it to crates/os");
        }
        let is_plain_log = ["trace", "debug", "info", "warn", "error", "debug_span", "info_span"]
            .iter()
            .any(|level| line.contains(&format!("tracing::{level}!")));
        if is_inner && is_plain_log && !line.contains("target:") {
            find(number, "this changes the target of a log; use the macros of `logging`");
        }
        if line.chars().count() > COLUMNS_MAX {
            find(number, "too many columns; break the line");
        }
    }
    findings
}

/// Finds unit tests in a crate whose manifest turns them off. Cargo would not mention them.
pub(crate) fn check_unit_tests(files: &[File]) -> Vec<Finding> {
    let manifests = files.iter().filter(|file| file.text.contains("\ntest = false\n"));
    let mut findings = Vec::new();
    for folder in manifests.filter_map(|file| file.path.strip_suffix("Cargo.toml")) {
        let sources = format!("{folder}src/");
        for file in files.iter().filter(|file| file.path.starts_with(&sources)) {
            if file.text.contains("#[test]") || file.text.contains("#[tokio::test") {
                let message = "this crate runs no unit test; move the test to its tests/ folder";
                findings.push(Finding::new(&file.path, 0, message));
            }
        }
    }
    findings
}

#[test]
fn a_unit_test_that_never_runs_fails() {
    let found = |manifest| {
        let files = [super::file("a/Cargo.toml", manifest), super::file("a/src/b.rs", "#[test]")];
        check_unit_tests(&files).len()
    };
    assert_eq!(["[lib]\ntest = false\n", "[lib]\ndoctest = false\n"].map(found), [1, 0]);
}

#[test]
fn a_long_file_a_missing_header_and_a_long_line_fail() {
    let found = |text: String| check(&super::file("crates/a/src/b.rs", &text)).len();
    assert_eq!(found(format!("//! {}\n", "ü".repeat(COLUMNS_MAX - 4)).repeat(LINES_MAX)), 0);
    assert_eq!(found("//!\n".repeat(LINES_MAX + 1)), 1);
    assert_eq!(found("mod a;\n".to_owned()), 1);
    assert_eq!(found(format!("//! {}\n", "ü".repeat(COLUMNS_MAX - 3))), 1);
}

#[test]
fn only_one_crate_of_the_product_reads_proc() {
    let found = |path| check(&super::file(path, "//!\nread(\"/proc/stat\");")).len();
    assert_eq!(["crates/cli/src/a.rs", "crates/os/src/a.rs"].map(found), [1, 0]);
}

#[test]
fn a_subject_logs_under_the_name_of_the_facade() {
    let found = |path| check(&super::file(path, "//!\ntracing::warn!(\"late\");")).len();
    assert_eq!(["crates/work/src/a.rs", "crates/node/src/a.rs"].map(found), [1, 0]);
}
