//! Reads the lists of inputs, and combines or pairs them.
//!
//! The first list streams, so it can be endless. The others are in memory, because they repeat.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::iter::repeat_n;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use althing_text::{Records, Separator, printable_truncated};

use super::columns::ColumnSplitter;
use crate::template::Row;
use crate::{Invalid, Warn};

/// Maximum size of a list that repeats, in bytes.
const REPEATED_BYTES_MAX: usize = 256 << 20;
/// The name of standard input among the files.
pub(crate) const STDIN: &str = "-";

/// An input with the number of its line in the first list.
type NumberedInput = Result<(u64, Row), Invalid>;
pub(super) type Rows = Box<dyn Iterator<Item = NumberedInput> + Send>;

/// The lists of a command line. Those of one group are paired, and the groups are combined.
#[derive(Debug)]
pub struct Sources(Vec<Vec<List>>);

#[derive(Debug)]
enum List {
    Words(Vec<Vec<u8>>),
    File(PathBuf),
}

/// How a list is read.
pub(super) struct ListOptions {
    pub(super) separator: Separator,
    pub(super) columns: Option<ColumnSplitter>,
    pub(super) has_header: bool,
    pub(super) skips_first: bool,
    /// Whether `''` after `:::` is a value.
    pub(super) keeps_empty_words: bool,
    pub(super) links_all: bool,
    pub(super) warn: Warn,
}

impl Sources {
    /// Splits `words` into the command and the lists after it. `files` are lists before those.
    pub fn split(words: &[Vec<u8>], files: &[PathBuf]) -> Result<(Vec<Vec<u8>>, Self), Invalid> {
        let is_marker = |word: &Vec<u8>| is_list_marker(word);
        let (command, rest) =
            words.split_at(words.iter().position(is_marker).unwrap_or(words.len()));

        let mut groups: Vec<_> = files.iter().map(|path| vec![List::File(path.clone())]).collect();
        for part in rest.chunk_by(|_, next| !is_marker(next)) {
            let marker = String::from_utf8_lossy(&part[0]);
            let values = &part[1..];
            let file = |name: &Vec<u8>| List::File(OsStr::from_bytes(name).into());
            let names_files = marker.starts_with("::::");
            if names_files && values.is_empty() {
                return Err(Invalid::new(format!("expected a file after `{marker}`")));
            }
            let lists = if names_files {
                values.iter().map(file).collect()
            } else {
                vec![List::Words(values.to_vec())]
            };

            match (marker.ends_with('+'), groups.last_mut()) {
                (false, _) => groups.extend(lists.into_iter().map(|list| vec![list])),
                // GNU parallel then pairs other lists than the two beside the marker.
                (true, _) if !files.is_empty() => {
                    return Err(Invalid::new(format!("`{marker}` cannot be combined with -a"))
                        .hint("write that file after ::::"));
                }
                (true, Some(group)) => group.extend(lists),
                (true, None) => groups.push(lists),
            }
        }

        if groups.is_empty() {
            groups.push(vec![List::File(STDIN.into())]);
        }
        let sources = Self(groups);
        match sources.stdin_count() {
            0 | 1 => Ok((command.to_vec(), sources)),
            _ => Err(Invalid::new("standard input can be only one of the lists")),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().flatten().count()
    }

    /// Returns the files as data to cut into blocks.
    pub fn into_files(self) -> Result<Vec<PathBuf>, Invalid> {
        let path = |list| match list {
            List::File(path) => Ok(path),
            List::Words(_) => Err(Invalid::new("a task that gets a block has no further input")
                .hint("name the data with -a FILE or :::: FILES")),
        };
        self.0.into_iter().flatten().map(path).collect()
    }

    /// Returns whether a list is written in the line, where a shell can have expanded a pattern.
    pub fn has_inline_list(&self) -> bool {
        self.0.iter().flatten().any(|list| matches!(list, List::Words(_)))
    }

    pub fn reads_stdin(&self) -> bool {
        self.stdin_count() > 0
    }

    fn stdin_count(&self) -> usize {
        self.0
            .iter()
            .flatten()
            .filter(|list| matches!(list, List::File(path) if path == STDIN))
            .count()
    }

    /// Returns the names of the columns, and the inputs.
    pub(super) fn open(self, reading: &ListOptions) -> Result<(Vec<String>, Rows), Invalid> {
        let mut names = Vec::new();
        let mut groups = Vec::new();
        let mut is_first = true;
        let mut has_only_words = true;

        for group in self.0 {
            let mut lists = Vec::new();
            let is_paired = reading.links_all || group.len() > 1;
            for list in group {
                let skips = std::mem::take(&mut is_first) && reading.skips_first;
                let keeps_blank = reading.keeps_empty_words && matches!(list, List::Words(_));
                has_only_words &= keeps_blank;

                let mut rows = list.open(reading, skips)?;
                let separator = reading.separator;
                let has_value = move |row: &NumberedInput| !is_blank(row, separator);
                if reading.has_header
                    && let Some((_, header)) = rows.find(has_value).transpose()?
                {
                    names.extend(
                        header.iter().map(|name| String::from_utf8_lossy(name).into_owned()),
                    );
                }

                lists.push(match (keeps_blank, is_paired) {
                    (true, _) => rows,
                    // A list that lost a line would give each later value the wrong partner.
                    (false, true) => without_trailing_blanks(rows, move |row| !has_value(row)),
                    (false, false) => Box::new(rows.filter(has_value)),
                });
            }
            groups.extend(
                lists.into_iter().reduce(|left, right| zip_lists(left, right, reading.warn)),
            );
        }

        let mut groups = groups.into_iter();
        let first = groups.next().expect("there is a list");
        let join = if reading.links_all { pair_repeating } else { cartesian_product };
        let rows = groups.try_fold(first, join)?;
        let separator = reading.separator;
        Ok((names, Box::new(rows.filter(move |row| has_only_words || !is_blank(row, separator)))))
    }
}

pub fn is_list_marker(word: &[u8]) -> bool {
    matches!(word, b":::" | b":::+" | b"::::" | b"::::+")
}

impl List {
    fn open(self, reading: &ListOptions, skips_first: bool) -> Result<Rows, Invalid> {
        type Lines = Box<dyn Iterator<Item = Result<Vec<u8>, Invalid>> + Send>;
        let is_line = reading.separator == Separator::Line;
        let lines: Lines = match self {
            Self::Words(words) => {
                words.iter().filter(|_| is_line).try_for_each(|word| require_one_value(word))?;
                Box::new(words.into_iter().map(Ok))
            }
            Self::File(path) => {
                let name = if path == Path::new(STDIN) {
                    "standard input".into()
                } else {
                    format!("{}", path.display())
                };
                let unreadable =
                    move |error| Invalid::new(format!("cannot read {name}")).cause(error);
                let source: Box<dyn Read + Send> = if path == Path::new(STDIN) {
                    Box::new(io::stdin())
                } else {
                    Box::new(File::open(&path).map_err(&unreadable)?)
                };
                let records = Records::new(source, reading.separator);
                Box::new(records.map(move |record| record.map_err(&unreadable)))
            }
        };

        let mut lines = (1..).zip(lines).skip(skips_first.into());
        let mut columns = reading.columns.clone();
        let splits_at_tabs = reading.has_header;

        Ok(Box::new(std::iter::from_fn(move || {
            let (number, line) = lines.next()?;
            let row = line.and_then(|line| match &mut columns {
                _ if line.contains(&0) => Err(Invalid::new("an input contains a zero byte")
                    .hint("use -0 after `find -print0`, or save the list as UTF-8")),
                Some(columns) => {
                    columns.split(number, line, &mut lines.by_ref().map(|line| line.1))
                }
                None if splits_at_tabs => {
                    Ok(line.split(|byte| *byte == b'\t').map(Vec::from).collect())
                }
                None => Ok(vec![line]),
            });
            Some(row.map(|row| (number, row)))
        })))
    }
}

fn is_blank(line: &NumberedInput, separator: Separator) -> bool {
    let is_text = separator != Separator::Byte(0);
    let is_blank = |value: &Vec<u8>| if is_text { value.trim_ascii() } else { value }.is_empty();
    line.as_ref().is_ok_and(|(_, row)| row.iter().all(is_blank))
}

/// Leaves out the blank lines at the end. A series of blank lines elsewhere is repeated from one of
/// them, which keeps memory constant.
fn without_trailing_blanks(
    rows: Rows,
    is_blank: impl Fn(&NumberedInput) -> bool + Send + 'static,
) -> Rows {
    let mut rows = rows.fuse();
    let mut blanks = repeat_n(None, 0);
    let mut after_blanks = None;
    Box::new(std::iter::from_fn(move || {
        if after_blanks.is_none() {
            let mut blank = None;
            let mut count = 0;

            after_blanks = loop {
                match rows.next()? {
                    line if is_blank(&line) => (blank, count) = (Some(line), count + 1),
                    line => break Some(line),
                }
            };
            blanks = repeat_n(blank, count);
        }
        blanks.next().unwrap_or_else(|| after_blanks.take())
    }))
}

/// Fails at a blank line among the `count` inputs of one task, because skipping it would shift the
/// later inputs.
pub(super) fn require_adjacent(rows: Rows, count: usize) -> Rows {
    let mut previous = 0;
    Box::new(rows.enumerate().map(move |(index, line)| {
        let (number, row) = line?;
        if std::mem::replace(&mut previous, number) + 1 < number && index % count > 0 {
            let message = format!("line {} is blank, among the inputs of one task", number - 1);
            return Err(Invalid::new(message).hint("remove it, or write a value there"));
        }
        Ok((number, row))
    }))
}

/// Refuses a word with line ends unless it names a file. GNU parallel splits such a word, which is
/// wrong for a file's name.
fn require_one_value(word: &[u8]) -> Result<(), Invalid> {
    if !word.contains(&b'\n') || Path::new(OsStr::from_bytes(word)).exists() {
        return Ok(());
    }
    let message = format!("`{}` could be one input or several", printable_truncated(word, 80));
    Err(Invalid::new(message).hint("pipe the lines into the command, or pass -0 for one input"))
}

/// Pairs two lists until the shorter one ends.
fn zip_lists(mut left: Rows, mut right: Rows, warn: Warn) -> Rows {
    let pairs = std::iter::from_fn(move || match (left.next(), right.next()) {
        (Some(Err(failure)), _) | (_, Some(Err(failure))) => Some(Err(failure)),
        (Some(Ok((number, left))), Some(Ok((_, right)))) => {
            Some(Ok((number, [left, right].concat())))
        }
        (None, None) => None,
        _ => {
            warn("the paired lists differ in length; the rest of the longer one is left out");
            None
        }
    });
    Box::new(pairs.fuse())
}

/// Pairs two lists until the longer one ends.
fn pair_repeating(left: Rows, right: Rows) -> Result<Rows, Invalid> {
    let left = collect_rows(left)?;
    let right = collect_rows(right)?;

    let pair = move |count: usize| {
        let length = left.len().max(right.len());
        let row = || [&left[count % left.len()][..], &right[count % right.len()]].concat();
        (count < length).then(|| Ok((count as u64 + 1, row())))
    };
    Ok(Box::new((0..).map_while(pair)))
}

/// Returns every combination. The right list changes fastest.
fn cartesian_product(left: Rows, right: Rows) -> Result<Rows, Invalid> {
    let right: std::sync::Arc<[Row]> = collect_rows(right)?.into();
    Ok(Box::new(left.flat_map(move |left| {
        let right = right.clone();
        let count = if left.is_ok() { right.len() } else { 1 };
        (0..count).map(move |at| {
            left.clone().map(|(number, row)| (number, [&row[..], &right[at]].concat()))
        })
    })))
}

fn collect_rows(rows: Rows) -> Result<Vec<Row>, Invalid> {
    let mut all = Vec::new();
    let mut bytes = 0;
    for row in rows {
        let (_, row) = row?;
        bytes += row.iter().map(|value| value.len() + 2 * size_of::<Row>()).sum::<usize>();
        if bytes > REPEATED_BYTES_MAX {
            return Err(Invalid::new("a list that repeats is larger than 256 MiB")
                .hint("put the longest list first, or pair the lists with ::::+"));
        }
        all.push(row);
    }
    if all.is_empty() {
        return Err(Invalid::new("one of the lists is empty").hint("remove it, or write '' in it"));
    }
    Ok(all)
}
