//! A path of `--return` with wildcards.

use std::fmt;
use std::path::{Path, PathBuf};

use memchr::memmem;
use serde::{Deserialize, Serialize};

use crate::stored::Text;

/// Stands for any part of a name. No input has this byte, so a `*` in an input stays text.
pub(crate) const WILDCARD: u8 = 0;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pattern(Text);

impl Pattern {
    /// Returns the plain paths, and the patterns.
    pub(crate) fn split_plain_from_patterns(paths: Vec<Text>) -> (Vec<Text>, Vec<Self>) {
        let (patterns, plain) = paths.into_iter().partition(|path| path.0.contains(&WILDCARD));
        (plain, Vec::into_iter(patterns).map(Self).collect())
    }

    /// Returns the folder in which all matches lie.
    pub(crate) fn fixed_folder(&self) -> PathBuf {
        let names = self.0.as_path().iter();
        names.take_while(|name| !name.as_encoded_bytes().contains(&WILDCARD)).collect()
    }

    /// Returns `path` or the folder above it that matches.
    pub(crate) fn matching_ancestor<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        path.ancestors().find(|candidate| self.matches(candidate))
    }

    pub(crate) fn matches(&self, path: &Path) -> bool {
        let pattern = self.0.as_path();
        let mut pairs = pattern.iter().zip(path);
        pattern.iter().count() == path.iter().count()
            && pairs
                .all(|(own, name)| matches_name(own.as_encoded_bytes(), name.as_encoded_bytes()))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0.0).replace(char::from(WILDCARD), "*"))
    }
}

fn matches_name(pattern: &[u8], name: &[u8]) -> bool {
    let parts = Vec::from_iter(pattern.split(|byte| *byte == WILDCARD));
    let [first, middle @ .., last] = &parts[..] else { return pattern == name };

    let leaves_folder = matches!(name, b"/" | b"." | b"..");
    let inner = name.strip_prefix(*first).and_then(|rest| rest.strip_suffix(*last));

    let rest = inner.and_then(|inner| {
        middle.iter().try_fold(inner, |rest, part| {
            memmem::find(rest, part).map(|at| &rest[at + part.len()..])
        })
    });
    rest.is_some() && !leaves_folder
}

#[test]
fn a_wildcard_stays_within_one_name() {
    let find = |pattern: &str, path| {
        let pattern = Pattern(Text(pattern.replace('%', "\0").into()));
        pattern.matching_ancestor(Path::new(path)).and_then(Path::to_str)
    };
    assert_eq!(find("out/%.a%.b", "out/x.y.az.b"), Some("out/x.y.az.b"));
    assert_eq!(find("run%", "run7/deep/file"), Some("run7"));
    for (pattern, path) in
        [("%.a", "d/x.a"), ("ab%ba", "aba"), ("*%", "x"), ("%/x", "../x"), ("%/x", "/x")]
    {
        assert_eq!(find(pattern, path), None, "{pattern}");
    }
}
