//! Lenient parsing of hand-written text: files, lists, keywords and numbers.

mod file;
mod json;
mod option;
mod records;

pub(crate) use self::records::stdin_records;
pub(crate) use althing_text::Separator;
pub(crate) use althing_text::quantities::{normalize, trim};
pub(crate) use file::{read_file, read_file_or_stdin, read_pem};
pub(crate) use json::to_strict_json;
pub(crate) use option::{NormalizingParser, enum_parser, one_of, parse_normalized};

/// The error for quotes that were copied from formatted text.
pub(crate) const CURLY_QUOTES_ERROR: &str =
    "curly quotes are not accepted; use straight quotes (\")";

pub(crate) fn is_curly_quote(c: char) -> bool {
    matches!(c, '\u{2018}'..='\u{201f}' | '«' | '»' | '＂' | '＇')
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
