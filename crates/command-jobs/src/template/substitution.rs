//! Perl's `s/a/b/`, which is the part of `{= =}` that Althing runs.
//!
//! Perl matches bytes. Each byte becomes the character of its number, so any input can be edited.

use regex_lite::{Regex, RegexBuilder};

/// One edit of an input.
#[derive(Clone, Debug)]
pub(super) struct Substitution {
    pattern: Regex,
    /// In the syntax of [`Regex::replace`].
    replacement: String,
    is_global: bool,
}

impl Substitution {
    /// Parses substitutions that semicolons separate. Returns `None` for any other Perl.
    pub(super) fn parse_all(code: &[u8]) -> Option<Vec<Self>> {
        let code = decode_latin1(code);
        let mut all = Vec::new();
        let mut rest = code.trim_ascii();
        while !rest.is_empty() {
            let mut characters = rest.strip_prefix('s')?.chars();
            let delimiter =
                characters.next().filter(|character| "/:|,!#%@;+".contains(*character))?;
            let (pattern, after) = split_at_unescaped(characters.as_str(), delimiter)?;
            let (replacement, after) = split_at_unescaped(after, delimiter)?;
            let (flags, after) = after.split_once(';').unwrap_or((after, ""));

            let is_known = flags.trim_ascii().chars().all(|flag| "gi".contains(flag));
            if !is_known || pattern.is_empty() || has_variable(pattern) {
                return None;
            }

            let is_anchored = pattern.starts_with('^');
            let pattern = RegexBuilder::new(pattern).case_insensitive(flags.contains('i')).build();
            let pattern = pattern.ok()?;
            let is_global = flags.contains('g');
            // Only Perl finds an empty match right after another match.
            if is_global && !is_anchored && !replacement.is_empty() && pattern.is_match("") {
                return None;
            }

            all.push(Self { pattern, replacement: translate_replacement(replacement)?, is_global });
            rest = after.trim_ascii();
        }
        (!all.is_empty()).then_some(all)
    }

    pub(super) fn apply(&self, input: &[u8]) -> Vec<u8> {
        let input = decode_latin1(input);
        let limit = usize::from(!self.is_global);
        let edited = self.pattern.replacen(&input, limit, self.replacement.as_str());
        edited.chars().map(|character| character as u8).collect()
    }
}

fn decode_latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn split_at_unescaped(text: &str, delimiter: char) -> Option<(&str, &str)> {
    let mut characters = text.char_indices();
    loop {
        match characters.next()? {
            (_, '\\') => drop(characters.next()),
            (at, found) if found == delimiter => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
}

/// Perl fills its variables into a pattern.
fn has_variable(pattern: &str) -> bool {
    ['$', '@'].into_iter().any(|sigil| {
        let mut rest = pattern;
        while let Some((_, after)) = split_at_unescaped(rest, sigil) {
            if after.starts_with(|character: char| {
                character.is_ascii_alphanumeric() || "_{".contains(character)
            }) {
                return true;
            }
            rest = after;
        }
        false
    })
}

/// Accepts text, escaped punctuation, `$1`, `${1}`, `\1` and `$&`.
fn translate_replacement(replacement: &str) -> Option<String> {
    let mut characters = replacement.chars().peekable();
    let mut translated = String::new();
    while let Some(character) = characters.next() {
        if !"$\\@".contains(character) {
            translated.push(character);
            continue;
        }

        match (character, characters.next()?) {
            ('$' | '\\', group @ '1'..='9')
                if !characters.peek().is_some_and(char::is_ascii_digit) =>
            {
                translated.extend(['$', '{', group, '}']);
            }
            ('$', '{') => {
                let group = characters.next().filter(|digit| ('1'..='9').contains(digit))?;
                translated.extend(['$', '{', group, characters.next_if_eq(&'}')?]);
            }
            ('$', '&') => translated.push_str("${0}"),
            ('\\', '$') => translated.push_str("$$"),
            ('\\', 't') => translated.push('\t'),
            ('\\', escaped) if !escaped.is_ascii_alphanumeric() => translated.push(escaped),
            _ => return None,
        }
    }
    Some(translated)
}
