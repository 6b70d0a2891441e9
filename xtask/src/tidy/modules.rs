//! Keeps the modules of some folders from using each other in a circle.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Finding};

/// Each folder, and the path by which the code names it.
const FOLDERS: [(&str, &str); 9] = [
    ("crates/althing/src/", "crate::"),
    ("crates/cli/src/", "crate::"),
    ("crates/cli/src/commands/", "crate::commands::"),
    ("crates/client/src/", "crate::"),
    ("crates/command-jobs/src/", "crate::"),
    ("crates/engines-sql/src/", "crate::"),
    ("crates/tasks/src/", "crate::"),
    ("crates/transaction/src/", "crate::"),
    ("crates/work/src/", "crate::"),
];

pub(crate) fn check(files: &[File]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (folder, prefix) in FOLDERS {
        let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for file in files {
            let Some(path) = file.path.strip_prefix(folder) else { continue };
            let module = path.split(['/', '.']).next().unwrap_or(path);
            let places = file.text.match_indices(prefix).map(|(at, _)| file.text.split_at(at));
            let code = places.filter(|(before, _)| !ends_in_comment(before));
            let used = code.flat_map(|(_, path)| first_names(&path[prefix.len()..]));
            uses.entry(module).or_default().extend(used.filter(|it| *it != module));
        }
        // What remains after removing the modules at either end of a chain lies on a circle.
        while let Some(&end) = uses.keys().find(|module| {
            !uses[*module].iter().any(|it| uses.contains_key(it))
                || !uses.values().any(|used| used.contains(*module))
        }) {
            uses.remove(end);
        }
        if !uses.is_empty() {
            let circle = Vec::from_iter(uses.into_keys()).join(", ");
            let message = format!("{circle} use each other; move what they share below them");
            findings.push(Finding::new(folder, 0, message));
        }
    }
    findings
}

fn ends_in_comment(text: &str) -> bool {
    text.rsplit('\n').next().is_some_and(|line| line.trim_start().starts_with("//"))
}

/// Returns the first name of the path at the start of `text`, or that of each path in braces.
fn first_names(text: &str) -> impl Iterator<Item = &str> {
    let count = if text.starts_with('{') { usize::MAX } else { 1 };
    let statement = text.trim_start_matches('{').split(';').next().unwrap_or_default();
    let paths = statement.split(',').map(str::trim_start).take(count);
    paths.filter_map(|path| path.split(|it: char| it != '_' && !it.is_alphanumeric()).next())
}

#[test]
fn only_the_modules_of_a_circle_are_named() {
    let found = |last: &str| {
        let texts = [("a", "use crate::{b, d};"), ("b/mod", "crate::c::run()"), ("c", last)];
        check(&texts.map(|(name, text)| super::file(&format!("crates/cli/src/{name}.rs"), text)))
    };
    assert_eq!(found("/// See [`crate::b`]."), []);
    assert!(
        found("use crate::{\n    d,\n    b::B,\n};")[0].message.starts_with("b, c use each other")
    );
}
