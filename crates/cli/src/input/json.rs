//! Turns hand-written JSON into strict JSON.

use super::{CURLY_QUOTES_ERROR, is_comment, is_curly_quote};

/// Removes comments, Markdown fences and trailing commas. Everything else keeps its spelling and
/// position, so numbers stay exact and parse errors name the right place.
pub(crate) fn to_strict_json(text: &str) -> Result<String, String> {
    let mut strict = String::with_capacity(text.len());
    for (number, line) in (1..).zip(text.lines().map(str::trim_end)) {
        let mut is_quoted = false;
        let mut is_escaped = false;
        for (at, c) in line.char_indices() {
            match c {
                _ if is_escaped => is_escaped = false,
                '"' => is_quoted = !is_quoted,
                _ if is_quoted => is_escaped = c == '\\',
                '#' | '/' | '`' if is_comment(&line[at..]) => break,
                ']' | '}' => blank_trailing_comma(&mut strict),
                _ if is_curly_quote(c) => {
                    return Err(format!("line {number}: {CURLY_QUOTES_ERROR}"));
                }
                _ => {}
            }
            strict.push(if !is_quoted && c.is_whitespace() { ' ' } else { c });
        }
        strict.push('\n');
    }
    Ok(strict)
}

fn blank_trailing_comma(text: &mut String) {
    if let Some(at) = text.trim_end().strip_suffix(',').map(str::len) {
        text.replace_range(at..=at, " ");
    }
}
