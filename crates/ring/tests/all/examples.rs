//! Checks that every public item has a doc example.

use std::fs;
use std::path::Path;

const KINDS: [&str; 7] = ["fn", "struct", "enum", "trait", "type", "const", "async"];

/// Returns the 1-based line numbers of public items without an example. Stops
/// at the test module.
fn without_example(source: &str) -> Vec<usize> {
    let mut above: Vec<&str> = Vec::new();
    let mut found = Vec::new();
    for (number, line) in (1..).zip(source.lines().map(str::trim)) {
        if line == "#[cfg(test)]" {
            break;
        }
        if line.starts_with("//") || line.starts_with("#[") {
            above.push(line);
            continue;
        }
        let kind = line.strip_prefix("pub ").and_then(|item| item.split(' ').next());
        if kind.is_some_and(|kind| KINDS.contains(&kind)) {
            // Every other fence opens a block. A block that names a language is not a doctest.
            let mut fences = above.iter().filter(|line| line.starts_with("/// ```")).step_by(2);
            if !fences.any(|fence| *fence == "/// ```") {
                found.push(number);
            }
        }
        above.clear();
    }
    found
}

fn check(folder: &Path, missing: &mut Vec<String>) {
    for entry in fs::read_dir(folder).expect("the source folder exists") {
        let path = entry.expect("the folder can be read").path();
        if path.is_dir() {
            check(&path, missing);
        } else {
            let lines =
                without_example(&fs::read_to_string(&path).expect("the source file is UTF-8"));
            missing.extend(lines.iter().map(|line| format!("{}:{line}", path.display())));
        }
    }
}

#[test]
fn every_public_item_has_an_example() {
    let mut missing = Vec::new();
    check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut missing);
    assert!(missing.is_empty(), "public items without an example:\n{}", missing.join("\n"));
}

#[test]
fn an_item_without_an_example_is_found() {
    let shown = "/// ```\n/// f();\n/// ```\n";
    let text = "/// ```text\n/// f\n/// ```\n";
    let source = format!("{shown}#[must_use]\npub fn f() {{}}\n{text}pub const fn g() {{}}\n");
    assert_eq!(without_example(&source), [9]);
}

#[test]
fn the_example_of_a_circle_runs_to_its_end() {
    let output = std::process::Command::new(althing_testbed::example("circle")).output();
    let output = output.expect("the example starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("from A to D"), "{output:?}");
}
