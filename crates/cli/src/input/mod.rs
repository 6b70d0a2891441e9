//! Lenient parsing of hand-written text: files, lists, keywords and numbers.

mod file;
mod json;
mod option;
mod records;

pub(crate) use self::records::stdin_records;
pub(crate) use althing_text::{BOM, Separator, is_utf16};
pub(crate) use file::{read_file, read_file_or_stdin, read_pem};
pub(crate) use json::to_strict_json;
pub(crate) use option::{NormalizingParser, enum_parser, one_of, parse_normalized};

/// The error for quotes that were copied from formatted text.
pub(crate) const CURLY_QUOTES_ERROR: &str =
    "curly quotes are not accepted; use straight quotes (\")";

pub(crate) fn is_curly_quote(c: char) -> bool {
    matches!(c, '\u{2018}'..='\u{201f}' | '«' | '»' | '＂' | '＇')
}

/// Removes whitespace and byte order marks from both ends.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Normalizes a keyword or a number: trims it, lowercases it and removes `_` between digits.
pub(crate) fn normalize(text: &str) -> String {
    let text = trim(text);
    let is_digit = |c: char| c.is_ascii_digit();
    let is_kept = |&(at, c): &(usize, char)| {
        c != '_' || !text[..at].ends_with(is_digit) || !text[at + 1..].starts_with(is_digit)
    };
    text.char_indices().filter(is_kept).map(|(_, c)| c.to_ascii_lowercase()).collect()
}

/// Whether a number has whitespace inside. Unit parsers would read `1 5s` as 15 seconds.
pub(crate) fn has_split_number(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut neighbours = text.split_whitespace().zip(text.split_whitespace().skip(1));
    neighbours.any(|(left, right)| left.ends_with(is_digit) && right.starts_with(is_digit))
}

/// Splits a list at commas and line ends. Skips comments and empty items.
pub(crate) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split(['\n', '\r']).map(trim).map(without_comment);
    lines.flat_map(|line| line.split(',')).map(trim).filter(|item| !item.is_empty())
}

/// Splits `name = value` at the first equals sign.
pub(crate) fn split_pair(text: &str) -> Option<(&str, &str)> {
    text.split_once('=').map(|(name, value)| (trim(name), trim(value)))
}

pub(crate) fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once(['=', ':']).ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Whether a whole line is a comment or a Markdown fence.
pub(crate) fn is_comment(line: &str) -> bool {
    ["#", "//", "```"].iter().any(|start| trim(line).starts_with(start))
}

/// Returns an environment variable without a trailing line end. A blank variable counts as unset.
pub(crate) fn non_blank_env_variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok().filter(|value| !trim(value).is_empty())?;
    Some(value.trim_end_matches(['\r', '\n']).to_owned())
}

/// Removes a comment, which starts with a `#` at the start of a word.
fn without_comment(line: &str) -> &str {
    let starts_word = |at: &usize| *at == 0 || line[..*at].ends_with(char::is_whitespace);
    line.match_indices('#').map(|(at, _)| at).find(starts_word).map_or(line, |at| &line[..at])
}
