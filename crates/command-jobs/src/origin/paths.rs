//! Finds the paths that travel with a task.
//!
//! A task has a folder of its own, which an absolute path would miss. An input that names such a
//! file therefore reaches the command as a path from the submitter's working folder.

use std::path::{Component, Path, PathBuf};

use crate::Invalid;
use crate::relative_path::relative_path;
use crate::stored::{Description, Files, Input, Text, rows};
use crate::template::{Label, Values};

pub(super) struct PathRules {
    /// The submitter's working folder.
    start: PathBuf,
    /// Those that go to the task, and those that return.
    labels: [Vec<Label>; 2],
}

impl PathRules {
    pub(super) fn new(description: &Description) -> Result<Self, Invalid> {
        let start = description.folder.as_path().to_owned();
        let Some(files) = &description.files else {
            return Ok(Self { start, labels: <_>::default() });
        };

        let syntax = description.label_syntax();
        let label = |text: &Text| match Label::new(&text.0, &syntax)? {
            label if label.uses_slot_number() => {
                Err(Invalid::new("a path that travels cannot have {%}").hint("write {#}"))
            }
            _ if text.as_path().is_absolute() => {
                Err(absolute_path_error(text.as_path(), description.folder.as_path()))
            }
            label => Ok(label),
        };

        let labels = |texts: &[Text]| texts.iter().map(label).collect::<Result<Vec<_>, _>>();
        let returns = labels(&files.returns)?.into_iter().map(Label::with_wildcards).collect();
        let rules = Self { start, labels: [labels(&files.transfers)?, returns] };

        for common in &files.common {
            let path = common.as_path();
            let folder = rules.normalize_relative(&common.0)?;
            let mut returns = files.returns.iter().filter_map(|path| rules.normalize(&path.0).ok());
            let is_inside = |returned: &Path| {
                returned.starts_with(folder.as_path())
                    || folder.0 == b"." && !returned.starts_with("..")
            };
            if returns.any(|returned| is_inside(returned.as_path())) {
                return Err(Invalid::new(format!(
                    "a returned file would change the --basefile {path:?}"
                ))
                .hint("return it elsewhere, or write --send with --exclude"));
            }

            path.metadata()
                .map_err(|error| Invalid::new(format!("cannot read {path:?}")).cause(error))?;
        }
        Ok(rules)
    }

    pub(super) const fn has_returns(&self) -> bool {
        !self.labels[1].is_empty()
    }

    /// Returns the paths that go to a task and those that return, and adapts its input to them.
    pub(super) fn plan_transfers(
        &self,
        input: &mut Input,
        index: u64,
    ) -> Result<[Vec<Text>; 2], Invalid> {
        if self.labels.iter().all(Vec::is_empty) {
            return Ok(<_>::default());
        }

        self.make_values_relative(input, index)?;
        let [transfers, returns] = self.expand_paths(input, index).map(|paths| {
            let mut paths = paths
                .iter()
                .map(|path| self.normalize_relative(path))
                .collect::<Result<Vec<_>, _>>()?;
            paths.sort_by(|left, right| left.as_path().cmp(right.as_path()));
            paths.dedup();
            Ok::<_, Invalid>(paths)
        });

        let returns = returns?;
        if let Some(path) =
            returns.iter().map(Text::as_path).find(|path| path.file_name().is_none())
        {
            return Err(Invalid::new(format!("{path:?} cannot return"))
                .hint("name a file, or a folder below it"));
        }
        Ok([transfers?, returns])
    }

    /// Returns any path in one spelling, from the working folder.
    pub(super) fn normalize(&self, path: &[u8]) -> Result<Text, Invalid> {
        let path = Text(path.into());
        let path = path.as_path();

        let mut whole = if path.is_absolute() { PathBuf::new() } else { self.start.clone() };
        let mut has_name = false;
        for part in path.components() {
            match part {
                // If the name before `..` is a symbolic link, the path does not lead to the folder
                // that has the link.
                Component::ParentDir if has_name => {
                    return Err(Invalid::new(format!("{path:?} has `..` in its middle"))
                        .hint("pass the path that `realpath --relative-to=.` prints"));
                }
                Component::ParentDir => drop(whole.pop()),
                Component::CurDir => {}
                _ => whole.push(part),
            }
            has_name |= matches!(part, Component::Normal(_));
        }

        Ok(relative_path(&whole, &self.start))
    }

    fn normalize_relative(&self, path: &[u8]) -> Result<Text, Invalid> {
        match path {
            [] => Err(Invalid::new("a path that travels is empty")),
            [b'/', ..] => Err(absolute_path_error(Text(path.into()).as_path(), &self.start)),
            _ => self.normalize(path),
        }
    }

    /// Makes those absolute values relative with which a transferred or returned path begins.
    /// Others stay as they are.
    fn make_values_relative(&self, input: &mut Input, index: u64) -> Result<(), Invalid> {
        let is_absolute = |value: &&mut Text| value.0.starts_with(b"/");
        // Each absolute value gets a numbered first folder, which shows in the paths that begin
        // with it.
        let mut marked = input.clone();
        for (number, value) in marked.iter_mut().flatten().filter(is_absolute).enumerate() {
            value.0.splice(..0, format!("/\0{number}").into_bytes());
        }

        let paths = self.expand_paths(&marked, index).concat();
        let firsts = paths
            .iter()
            .filter_map(|path| path.strip_prefix(b"/\0")?.split(|byte| *byte == b'/').next());
        let firsts = std::collections::HashSet::<_>::from_iter(firsts);

        for (number, value) in input.iter_mut().flatten().filter(is_absolute).enumerate() {
            if firsts.contains(number.to_string().as_bytes()) {
                let relative = self.normalize(&value.0)?.0;
                // It must not become an option, or a program to search for.
                let dot = if relative.starts_with(b"..") { &b""[..] } else { b"./" };
                let slash = if value.0.ends_with(b"/") { &b"/"[..] } else { b"" };
                value.0 = [dot, &relative, slash].concat();
            }
        }
        Ok(())
    }

    fn expand_paths(&self, input: &Input, index: u64) -> [Vec<Vec<u8>>; 2] {
        let rows = rows(input);
        let values = Values::new(&rows, index + 1, 1);
        self.labels
            .each_ref()
            .map(|labels| labels.iter().flat_map(|label| label.fill_each(values)).collect())
    }
}

impl Files {
    /// Returns a word of the command that is a file here, and that no task gets.
    pub fn left_behind<'a>(&self, command: &'a [Text]) -> Option<&'a Path> {
        fn bare(path: &Path) -> &Path {
            path.strip_prefix(".").unwrap_or(path)
        }
        let given = || self.common.iter().chain(&self.transfers).chain(&self.returns);
        let words = command.iter().filter_map(|word| str::from_utf8(&word.0).ok());
        words.flat_map(str::split_whitespace).map(Path::new).find(|word| {
            word.is_relative()
                && word.is_file()
                && !given().any(|given| bare(word).starts_with(bare(given.as_path())))
        })
    }
}

/// Refuses an absolute path. Only the user knows which words of the command mean it, so the error
/// says what to write.
fn absolute_path_error(path: &Path, start: &Path) -> Invalid {
    let relative = relative_path(path, start);
    Invalid::new(format!("{path:?} is absolute, and each task runs in a folder of its own"))
        .hint(format!("write {:?}, also in the command", relative.as_path()))
}

#[test]
fn only_an_absolute_input_that_travels_becomes_relative() {
    let texts = |texts: &[&str]| Vec::from_iter(texts.iter().map(Text::of_path));
    let files = Files {
        transfers: texts(&["{1}"]),
        returns: texts(&["{1.}.o", "out/{2/}"]),
        common: Vec::new(),
    };
    let description =
        Description { folder: Text::of_path("/a/b"), files: Some(files), ..<_>::default() };
    let rules = PathRules::new(&description).expect("they are valid");
    let mut input =
        vec![texts(&["/a/b/-x.c", "/db"]), texts(&["/a/y.c", "/db"]), texts(&["./z.c", "/db"])];
    let paths = [texts(&["../y.c", "-x.c", "z.c"]), texts(&["../y.o", "-x.o", "out/db", "z.o"])];
    assert_eq!(rules.plan_transfers(&mut input, 0), Ok(paths));
    assert_eq!(input.concat(), texts(&["./-x.c", "/db", "../y.c", "/db", "./z.c", "/db"]));
    rules.plan_transfers(&mut vec![texts(&["x", ".."])], 0).expect_err("out/.. is not below out");
}
