//! Parses the lists of databases in `--database` and `ALTHING_DATABASES`.

use crate::failure::Failure;
use crate::input;

/// Returns the name and the URL of each database in `lists`.
pub(crate) fn parse(lists: &[String]) -> Result<Vec<(String, String)>, Failure> {
    let pair = |text: String| match text.split_once('=').filter(|(name, _)| !name.contains(':')) {
        Some((name, url)) => Ok((name.to_owned(), url.to_owned())),
        None => Err(Failure::usage("expected a database as NAME=URL")
            .hint("for example bank=postgres://db1/bank")),
    };
    lists.iter().flat_map(|text| split_database_list(text)).map(pair).collect()
}

/// Splits a list of `NAME=URL` at whitespace. A URL can contain commas, so they do not split it.
fn split_database_list(text: &str) -> Vec<String> {
    let lines = text.lines().map(input::trim).filter(|line| !input::is_comment(line));
    let mut entries: Vec<String> = Vec::new();
    for word in lines.flat_map(str::split_whitespace).map(|word| word.trim_end_matches(',')) {
        match entries.last_mut() {
            Some(last) if !last.contains(':') && (last.ends_with('=') || word.starts_with('=')) => {
                last.push_str(word);
            }
            _ if word.is_empty() => {}
            _ => entries.push(word.to_owned()),
        }
    }
    entries
}
