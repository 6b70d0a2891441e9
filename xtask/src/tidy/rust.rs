//! The rules for Rust files.

use super::{File, Finding};

/// Maximum number of lines in a file, before its tests.
const LINES_MAX: usize = 1000;
/// Maximum line width in characters. rustfmt leaves comments and strings alone.
const COLUMNS_MAX: usize = 100;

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
    for (number, line) in (1..).zip(file.text.lines()) {
        if line.chars().count() > COLUMNS_MAX {
            find(number, "too many columns; break the line");
        }
    }
    findings
}

#[test]
fn a_long_file_a_missing_header_and_a_long_line_fail() {
    let found = |text: String| check(&super::file("crates/a/src/b.rs", &text)).len();
    assert_eq!(found(format!("//! {}\n", "ü".repeat(COLUMNS_MAX - 4)).repeat(LINES_MAX)), 0);
    assert_eq!(found("//!\n".repeat(LINES_MAX + 1)), 1);
    assert_eq!(found("mod a;\n".to_owned()), 1);
    assert_eq!(found(format!("//! {}\n", "ü".repeat(COLUMNS_MAX - 3))), 1);
}
