//! Splits an input into columns.

use althing_text::{RECORD_BYTES_MAX, printable_truncated};
use regex_lite::Regex;

use super::lists::Rows;
use crate::template::Row;
use crate::{Invalid, Warn};

/// The rule that splits the lines of one list.
#[derive(Clone, Debug)]
pub(super) struct ColumnSplitter {
    separator: Regex,
    quotes: Quotes,
    /// `None` after the first warning.
    warn: Option<Warn>,
}

/// What double quotes around a column mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quotes {
    Text,
    /// They protect separators, and `""` is a quote.
    WithinLine,
    /// They also protect line ends.
    Csv,
}

impl ColumnSplitter {
    pub(super) const fn new(separator: Regex, quotes: Quotes, warn: Warn) -> Self {
        Self { separator, quotes, warn: Some(warn) }
    }

    /// Splits the line with this `number`. A quoted column can continue in `more`.
    pub(super) fn split(
        &mut self,
        number: u64,
        mut line: Vec<u8>,
        more: &mut impl Iterator<Item = Result<Vec<u8>, Invalid>>,
    ) -> Result<Row, Invalid> {
        loop {
            let text = str::from_utf8(&line).map_err(|_| {
                Invalid::new(format!("line {number} is not UTF-8, which columns need"))
                    .hint("save the input as UTF-8")
            })?;

            if let Some(columns) = self.split_text(text) {
                return Ok(columns.into_iter().map(String::into_bytes).collect());
            }
            if self.quotes == Quotes::WithinLine {
                self.warn_once(&format!(
                    "a quote in line {number} is not closed, so it is text; pass --keep-quotes to \
                     confirm that, or --csv for line ends in quotes"
                ));
                return Ok(self.split_plain(text).into_iter().map(String::into_bytes).collect());
            }

            let may_continue = line.len() < RECORD_BYTES_MAX;
            let Some(next) = may_continue.then(|| more.next()).flatten() else {
                return Err(Invalid::new(format!("a quote in line {number} is not closed"))
                    .hint("close it, or write --colsep , --keep-quotes to take quotes as text"));
            };
            line.push(b'\n');
            line.extend(next?);
        }
    }

    /// Trims the columns, as GNU parallel does. Returns `None` if a quote is open at the end.
    fn split_text(&mut self, text: &str) -> Option<Vec<String>> {
        if self.quotes == Quotes::Text || !text.contains('"') {
            return Some(self.split_plain(text));
        }

        let mut columns = Vec::new();
        let mut rest = Some(text);

        while let Some(text) = rest {
            let (mut column, mut after) = self.until_separator(text);
            let mut value = column.to_owned();
            if column.starts_with('"') {
                let inside = &text.trim_start()[1..];
                let end = closing_quote(inside)?;
                let after_quote;
                (column, after_quote) = self.until_separator(&inside[end + 1..]);
                // In `"a" b`, the quotes are a part of the text.
                if column.is_empty() {
                    (value, after) = (inside[..end].replace("\"\"", "\""), after_quote);
                    self.warn_once(
                        "quoted columns are read as in CSV; pass --csv to confirm that, or \
                         --keep-quotes",
                    );
                }
            }

            columns.push(value);
            rest = after;
        }
        Some(columns)
    }

    fn split_plain(&self, text: &str) -> Vec<String> {
        self.separator.split(text).map(|column| column.trim().to_owned()).collect()
    }

    /// Returns the trimmed text before the next separator, and the text after it.
    fn until_separator<'a>(&self, text: &'a str) -> (&'a str, Option<&'a str>) {
        match self.separator.find_iter(text).find(|found| !found.is_empty()) {
            Some(found) => (text[..found.start()].trim(), Some(&text[found.end()..])),
            None => (text.trim(), None),
        }
    }

    fn warn_once(&mut self, text: &str) {
        if self.quotes == Quotes::WithinLine
            && let Some(warn) = self.warn.take()
        {
            warn(text);
        }
    }
}

fn closing_quote(text: &str) -> Option<usize> {
    let mut at = 0;
    loop {
        at += text[at..].find('"')?;
        if !text[at + 1..].starts_with('"') {
            return Some(at);
        }
        at += 2;
    }
}

/// Fails on an input that lacks one of the `needed` columns, or has more than the header `names`.
///
/// With `warn`, a missing column is empty instead, unless the first line has another separator.
pub(super) fn check_column_count(
    rows: Rows,
    needed: usize,
    names: Vec<String>,
    warn: Option<Warn>,
) -> impl Iterator<Item = Result<Row, Invalid>> + Send {
    let mut has_warned = false;
    rows.enumerate().map(move |(index, row)| {
        let (number, row) = row?;
        let shown = || format!("it is `{}`", printable_truncated(&row.join(&b"`, `"[..]), 200));

        if row.len() < needed {
            let name = names.get(needed - 1).map(|name| format!(" (`{name}`)")).unwrap_or_default();
            let message = format!("line {number} has no column {needed}{name}");
            let separator = b";\t|,".iter().find(|mark| row.len() == 1 && row[0].contains(mark));
            if let Some(warn) = warn.filter(|_| index > 0 || separator.is_none()) {
                if !std::mem::replace(&mut has_warned, true) {
                    warn(&format!("{message}; a missing column is empty, and --csv refuses it"));
                }
                return Ok(row);
            }

            let hint = match separator {
                Some(found) => format!("pass --colsep '[{}]'", found.escape_ascii()),
                None => "correct that line or --colsep, or pass --skip-first-line for a title"
                    .to_owned(),
            };
            let hint = format!("{hint}; with `-I @@`, {{{needed}}} is text and @@ the input");
            return Err(Invalid::new(message).cause(shown()).hint(hint));
        }

        if row.len() > names.len() && !names.is_empty() {
            let message =
                format!("line {number} has {} columns, and the header {}", row.len(), names.len());
            return Err(Invalid::new(message).cause(shown()).hint(
                "quote a column that has the separator, or pass --skip-first-line for a title",
            ));
        }
        Ok(row)
    })
}
