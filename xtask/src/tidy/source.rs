//! The rules for Rust files.

use super::lexer::{Function, blank_comments_and_literals, functions, strip_test_modules};
use super::{File, Finding};

/// A file with more code lines than this gets a warning.
const FILE_LINES_WARN: usize = 600;
/// Maximum number of code lines in a file.
const FILE_LINES_MAX: usize = 1000;
/// Maximum number of lines in a function.
const FUNCTION_LINES_MAX: usize = 70;
/// Maximum line width, in characters.
const COLUMNS_MAX: usize = 100;

/// Macros that mark unfinished code, each with advice.
const FORBIDDEN_MACROS: [(&str, &str); 3] = [
    (concat!("to", "do!"), "finish it, or refuse the input with an error that says so"),
    (concat!("unim", "plemented!"), "finish it, or refuse the input with an error that says so"),
    (concat!("db", "g!"), "remove it, or return what you wanted to see"),
];

/// Checks one Rust file.
pub(crate) fn check(file: &File) -> Vec<Finding> {
    let blanked = blank_comments_and_literals(&file.text);
    let mut findings = Vec::new();
    let code = strip_test_modules(&blanked);
    findings.extend(check_file_length(file, &code));
    findings.extend(check_function_lengths(file, &code));
    findings.extend(check_unfinished_macros(file, &blanked));
    findings.extend(check_module_header(file));
    for (number, line) in (1..).zip(file.text.lines()) {
        if line.chars().count() > COLUMNS_MAX {
            let message = format!("longer than {COLUMNS_MAX} columns; break the line");
            findings.push(Finding::new(&file.path, number, message));
        }
    }
    findings
}

fn check_file_length(file: &File, code: &str) -> Option<Finding> {
    let lines = code.lines().filter(|line| !line.trim().is_empty()).count();
    let advice = "split it into one file per responsibility";
    if lines > FILE_LINES_MAX {
        let message = format!("{lines} lines of code (never over {FILE_LINES_MAX}); {advice}");
        Some(Finding::new(&file.path, 0, message))
    } else if lines > FILE_LINES_WARN {
        let message = format!("{lines} lines of code (at most {FILE_LINES_WARN}); {advice}");
        Some(Finding::warning(&file.path, message))
    } else {
        None
    }
}

fn check_unfinished_macros(file: &File, blanked: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(blanked.lines()) {
        for (word, instead) in FORBIDDEN_MACROS {
            if line.contains(word) {
                let message = format!("`{word}`: {instead}");
                findings.push(Finding::new(&file.path, number, message));
            }
        }
    }
    findings
}

/// Checks that a source file starts with a `//!` header. Test files are exempt.
fn check_module_header(file: &File) -> Option<Finding> {
    let is_source = file.path.contains("/src/") && !is_test_file(&file.path);
    let has_header = file.text.trim_start().starts_with("//!");
    (is_source && !has_header).then(|| {
        Finding::new(
            &file.path,
            1,
            "no module header; start the file with a `//!` line that names its job",
        )
    })
}

/// Checks that no function outside tests is longer than [`FUNCTION_LINES_MAX`].
fn check_function_lengths(file: &File, code: &str) -> Vec<Finding> {
    if is_test_file(&file.path) {
        return Vec::new();
    }
    let long = functions(code).into_iter().filter(|function| function.lines > FUNCTION_LINES_MAX);
    let finding = |Function { name, line, lines }| {
        let message =
            format!("`{name}` has {lines} lines (at most {FUNCTION_LINES_MAX}); split it");
        Finding::new(&file.path, line, message)
    };
    long.map(finding).collect()
}

/// Returns whether `path` is a test file. Table-driven tests may be long.
fn is_test_file(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs")
}

#[cfg(test)]
mod tests {
    use super::super::file;
    use super::*;

    fn messages(file: &File) -> Vec<String> {
        check(file).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_clean_file_has_no_findings() {
        let clean =
            file("crates/a/src/lib.rs", "//! What it is.\n\nfn a() -> &str {\n    \"dbg!\"\n}\n");
        assert_eq!(messages(&clean), Vec::<String>::new());
    }

    #[test]
    fn a_long_file_warns_and_a_huge_one_fails() {
        for (lines, expected) in
            [(600, None), (601, Some(true)), (1000, Some(true)), (1001, Some(false))]
        {
            let code = "a();\n// Not code.\n\n".repeat(lines);
            let tests = format!("#[cfg(test)]\nmod tests {{\n{}}}\n", "b();\n".repeat(2000));
            let found = check_file_length(
                &file("a.rs", ""),
                &strip_test_modules(&blank_comments_and_literals(&(code + &tests))),
            );
            assert_eq!(found.map(|finding| finding.is_warning), expected, "{lines} lines");
        }
    }

    #[test]
    fn unfinished_work_is_found_in_code_only() {
        for (word, _) in FORBIDDEN_MACROS {
            assert_eq!(messages(&file("a.rs", &format!("fn a() {{\n    {word}()\n}}\n"))).len(), 1);
            assert!(
                messages(&file("a.rs", &format!("// {word}\nconst A: &str = \"{word}\";\n")))
                    .is_empty()
            );
        }
    }

    #[test]
    fn a_source_file_without_a_header_fails() {
        for (path, count) in
            [("crates/a/src/lib.rs", 1), ("crates/a/src/b.rs", 1), ("crates/a/src/tests.rs", 0)]
        {
            assert_eq!(messages(&file(path, "mod a;\n")).len(), count, "{path}");
        }
    }

    #[test]
    fn a_line_beyond_the_last_column_fails() {
        let line = |columns: usize| format!("// {}\n", "ü".repeat(columns - 3));
        assert!(messages(&file("a.rs", &line(COLUMNS_MAX))).is_empty());
        assert!(messages(&file("a.rs", &line(COLUMNS_MAX + 1)))[0].starts_with("a.rs:1: longer"));
    }

    #[test]
    fn a_long_function_fails_outside_tests() {
        for (path, lines, count) in [("a.rs", 70, 0), ("a.rs", 71, 1), ("a/tests/b.rs", 200, 0)] {
            let function = format!("fn a() {{\n{}}}\n", "b();\n".repeat(lines - 2));
            assert_eq!(messages(&file(path, &function)).len(), count, "{path}, {lines} lines");
        }
    }
}
