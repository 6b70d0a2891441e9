//! Reads sizes and durations as people write them, for the command and for Python alike.

use std::time::Duration;

/// Removes whitespace and byte order marks from both ends.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Normalizes a keyword or a number: trims it, lowercases it and removes `_` between digits.
pub fn normalize(text: &str) -> String {
    let text = trim(text);
    let is_digit = |c: char| c.is_ascii_digit();
    let is_kept = |&(at, c): &(usize, char)| {
        c != '_' || !text[..at].ends_with(is_digit) || !text[at + 1..].starts_with(is_digit)
    };
    text.char_indices().filter(is_kept).map(|(_, c)| c.to_ascii_lowercase()).collect()
}

/// Reads numbers with units, such as `1.5s`, `1h30m` or `7 days`. A bare number is seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    if trim(text).strip_suffix('M').is_some_and(has_no_unit) {
        return Err("`M` can mean minutes or months; write `m` or `months`".to_owned());
    }
    let normal = normalize(text) + if has_no_unit(text) { "s" } else { "" };
    let duration = humantime::parse_duration(&normal).ok().filter(|_| !has_split_number(text));
    let milliseconds = duration.and_then(|it| u64::try_from(it.as_millis()).ok());
    milliseconds
        .map(Duration::from_millis)
        .ok_or_else(|| format!("`{text}` is not a duration; write for example 150ms, 5s or 2m"))
}

/// Reads a number with an optional unit. `G` is 10^9 and `Gi` is 2^30, in any letter case.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let bytes = parse_size::parse_size(normalize(text)).ok();
    let bytes = bytes.filter(|bytes| *bytes > 0 && !has_split_number(text));
    bytes.ok_or_else(|| "expected a size such as 512MiB or 2GiB".to_owned())
}

/// Reads a size as GNU parallel and Slurm do, for which `4G` is 4 GiB.
pub fn parse_binary_size(text: &str) -> Result<u64, String> {
    let binary = if text.ends_with(['K', 'M', 'G', 'T']) { "i" } else { "" };
    parse_size(&format!("{text}{binary}"))
}

/// Reads a size of memory. A number alone is bytes for Althing, and mebibytes for Slurm.
pub fn parse_memory(text: &str) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(number) => Err(format!("write a unit, as in {number}M or {number}G")),
        Err(_) => parse_binary_size(text),
    }
}

/// Whether the text is a bare number.
pub fn has_no_unit(text: &str) -> bool {
    !text.contains(char::is_alphabetic)
}

/// Whether a number has whitespace inside. Unit parsers would read `1 5s` as 15 seconds.
pub fn has_split_number(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut neighbours = text.split_whitespace().zip(text.split_whitespace().skip(1));
    neighbours.any(|(left, right)| left.ends_with(is_digit) && right.starts_with(is_digit))
}
