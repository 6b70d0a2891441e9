//! Escapes text from users, so that it cannot control a terminal or a shell.

use std::fmt::Display;

use unicode_properties::{GeneralCategory, UnicodeGeneralCategory as _};

/// Whether a character is invisible, or changes how a terminal shows the text around it.
pub fn is_unprintable(c: char) -> bool {
    use GeneralCategory::{Control, Format, LineSeparator, ParagraphSeparator};
    /// Unicode classifies these as letters or marks, but they have no glyph.
    const INVISIBLE_FILLERS: [char; 5] =
        ['\u{34f}', '\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];
    if c.is_ascii() {
        return c.is_ascii_control();
    }
    matches!(c.general_category(), Control | Format | LineSeparator | ParagraphSeparator)
        || INVISIBLE_FILLERS.contains(&c)
}

/// Converts bytes to text, escaping invalid UTF-8 and unprintable characters.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_unprintable(c) {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        for byte in chunk.invalid() {
            text.push_str(&format!("\\x{byte:02x}"));
        }
    }
    text
}

/// Like [`printable`], but truncates to `columns_max` characters.
pub fn printable_truncated(bytes: &[u8], columns_max: usize) -> String {
    // A character has at most four bytes, so later bytes cannot appear in the result.
    let text = printable(&bytes[..bytes.len().min(columns_max.saturating_mul(4) + 4)]);
    if text.chars().count() <= columns_max {
        return text;
    }
    text.chars().take(columns_max.saturating_sub(1)).chain(['…']).collect()
}

/// Compact JSON with unprintable characters as `\u` escapes. The decoded value is the same.
pub fn escaped_json(document: impl Display) -> String {
    let mut text = String::new();
    for c in document.to_string().chars() {
        if is_unprintable(c) {
            text.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            text.push(c);
        }
    }
    text
}

/// Quotes text as one argument of a shell command.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:,@=".contains(&byte);
    // zsh expands a word that starts with `=`.
    if !text.is_empty() && !text.starts_with('=') && text.bytes().all(is_plain) {
        text.to_owned()
    } else if text.contains(is_unprintable) || text.contains('\u{a0}') {
        format!("$'{}'", text.as_bytes().escape_ascii())
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
