//! The replacement strings of GNU parallel.

use althing_text::{printable, printable_truncated};

use super::substitution::Substitution;
use super::syntax::{Strings, Syntax};
use super::{Row, Values};
use crate::Invalid;

/// A part of a word.
#[derive(Clone, Debug)]
pub(super) enum Piece {
    Text(Vec<u8>),
    Input(Column, PathPart),
    Sequence,
    Slot,
    /// A replacement string that Althing does not have.
    Refused(Invalid),
}

/// Which column a replacement string takes. A number counts from 1, or from the end if negative.
#[derive(Clone, Copy, Debug)]
pub(super) enum Column {
    All,
    OfInput(i32),
    OfBatch(i32),
}

/// Which part of a path a replacement string takes. The numbers count extensions.
#[derive(Clone, Debug)]
pub(super) enum PathPart {
    Path { without: usize },
    FileName { without: usize },
    Extensions(usize),
    Folder,
    BeforeLastSlash,
    Edited(Vec<Substitution>),
}

impl Piece {
    /// The replacement string `{}`.
    pub(super) const INPUT: Self = Self::Input(Column::All, PathPart::Path { without: 0 });

    /// Returns whether it has a value for each input of a batch.
    pub(super) const fn repeats_for_each_input(&self) -> bool {
        matches!(self, Self::Input(Column::All | Column::OfInput(_), _))
    }

    pub(super) const fn is_all_columns(&self) -> bool {
        matches!(self, Self::Input(Column::All, _))
    }

    pub(super) const fn is_text(&self) -> bool {
        matches!(self, Self::Text(_))
    }

    /// Returns how many columns an input needs, up to a bound that no command reaches.
    pub(super) fn columns_needed(&self) -> usize {
        match self {
            Self::Input(Column::OfInput(column), _) => column.unsigned_abs().min(1 << 16) as usize,
            _ => 1,
        }
    }

    /// Returns a value for each column. There is none beyond the end of a batch.
    pub(super) fn values(&self, row: &Row, values: &Values<'_>) -> Result<Vec<Vec<u8>>, Invalid> {
        Ok(match self {
            Self::Text(text) => vec![text.clone()],
            Self::Sequence => vec![values.sequence.to_string().into()],
            Self::Slot => vec![values.slot.to_string().into()],
            Self::Input(Column::All, part) => {
                row.iter().map(|value| part.extract_from(value)).collect()
            }
            Self::Input(Column::OfInput(column), part) => {
                vec![
                    nth_signed(row.iter(), *column)
                        .map(|value| part.extract_from(value))
                        .unwrap_or_default(),
                ]
            }
            Self::Input(Column::OfBatch(column), part) => {
                nth_signed(values.batch.iter().flatten(), *column)
                    .map(|value| part.extract_from(value))
                    .into_iter()
                    .collect()
            }
            Self::Refused(failure) => return Err(failure.clone()),
        })
    }

    /// Parses the start of `text`. Also returns the length of the replacement string.
    fn parse_prefix(text: &[u8], syntax: &Syntax) -> Option<(Self, usize)> {
        let replace = syntax.replace.as_deref().unwrap_or("{}");
        if text.starts_with(replace.as_bytes()) {
            return Some((Self::INPUT, replace.len()));
        }

        let inside = text.strip_prefix(b"{")?;
        if let Some(code) = inside.strip_prefix(b"=").filter(|_| syntax.strings >= Strings::Edits) {
            let length = code.windows(2).position(|pair| pair == b"=}")?;
            return Some((Self::parse_perl(&code[..length], syntax), length + 4));
        }

        let length = inside.iter().position(|byte| *byte == b'}').filter(|length| *length > 0)?;
        Some((Self::parse(std::str::from_utf8(&inside[..length]).ok()?, syntax)?, length + 2))
    }

    fn parse_perl(code: &[u8], syntax: &Syntax) -> Self {
        let digits = code.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'-').count();
        let column = Column::parse(&String::from_utf8_lossy(&code[..digits]), syntax);
        match column.zip(Substitution::parse_all(&code[digits..])) {
            Some((column, edits)) => Self::Input(column, PathPart::Edited(edits)),
            None => Self::Refused(
                Invalid::new(format!("Althing runs no Perl: `{{={}=}}`", printable(code))).hint(
                    "write substitutions like {= s/_R1/_R2/ =}, without look-around or brackets as \
                     delimiters, or use bash: 'f={}; tool \"${f^^}\"'",
                ),
            ),
        }
    }

    /// Parses the text between braces.
    fn parse(inside: &str, syntax: &Syntax) -> Option<Self> {
        match inside {
            "#" => return Some(Self::Sequence),
            "%" => return Some(Self::Slot),
            // As in GNU parallel, -I frees the counts of regular expressions.
            _ if syntax.replace.is_some() && inside.parse::<i32>().is_ok() => return None,
            _ => {}
        }

        // A name can contain what starts a suffix, so the longest name wins.
        let ends = inside.char_indices().map(|(at, _)| at).chain([inside.len()]);
        let found = ends.rev().find_map(|end| {
            let column = Column::parse(&inside[..end], syntax)?;
            Some(Self::Input(column, PathPart::parse(&inside[end..], syntax.strings)?))
        });
        found.or_else(|| refusal_of_braces(inside, syntax).map(Self::Refused))
    }
}

/// Returns why braces that are no replacement string cannot be taken as text.
fn refusal_of_braces(inside: &str, syntax: &Syntax) -> Option<Invalid> {
    let suffix = inside.trim_start_matches(|character: char| character.is_ascii_digit());
    if syntax.strings == Strings::Plus && suffix == "##" {
        return Some(Invalid::new("Althing lacks `{##}`").hint("count the inputs with `wc -l`"));
    }

    let is_plus = suffix.starts_with([':', '^', '#', '%', '/', '+'])
        || matches!(suffix, "," | ",," | "choose_k" | "uniq" | "slot" | "host" | "sshlogin");
    if syntax.strings == Strings::Plus && is_plus {
        return Some(Invalid::new(format!("Althing lacks `{{{inside}}}`")).hint(
            "write a substitution, as in {= s/_R1/_R2/ =}, or use bash: 'f={}; tool \"${f:2}\"'",
        ));
    }

    let name = inside.trim_end_matches(['.', '/']);
    let is_name = name.starts_with(char::is_alphabetic)
        && name.chars().all(|character| character.is_alphanumeric() || "_-".contains(character));
    (is_name && !syntax.names.is_empty() && syntax.replace.is_none()).then(|| {
        let names = printable_truncated(syntax.names.join("`, `").as_bytes(), 300);
        Invalid::new(format!("there is no column `{name}`"))
            .cause(format!("the header has `{names}`"))
            .hint("check --colsep, and that the header is the first line; with `-I @@` it is text")
    })
}

fn nth_signed<T>(mut items: impl DoubleEndedIterator<Item = T>, number: i32) -> Option<T> {
    let index = number.unsigned_abs() as usize - 1;
    if number > 0 { items.nth(index) } else { items.nth_back(index) }
}

impl Column {
    fn parse(text: &str, syntax: &Syntax) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::All);
        }

        let exact = syntax.names.iter().position(|name| name == text);
        let named =
            exact.or_else(|| syntax.names.iter().position(|name| name.eq_ignore_ascii_case(text)));
        match (text.parse().ok().filter(|number| *number != 0), named) {
            (Some(number), _) if syntax.counts_across_batch => Some(Self::OfBatch(number)),
            (Some(number), _) => Some(Self::OfInput(number)),
            (None, named) => Some(Self::OfInput(i32::try_from(named? + 1).ok()?)),
        }
    }
}

impl PathPart {
    fn parse(suffix: &str, strings: Strings) -> Option<Self> {
        let dots_max = if strings >= Strings::Edits { 3 } else { 1 };
        let start = suffix.trim_end_matches('.');
        let dots = Some(suffix.len() - start.len()).filter(|dots| *dots <= dots_max);

        match (start, dots, strings) {
            ("", Some(without), _) => Some(Self::Path { without }),
            ("/", Some(without), _) => Some(Self::FileName { without }),
            ("//", Some(0), _) => Some(Self::Folder),
            ("+/", Some(0), Strings::Plus) => Some(Self::BeforeLastSlash),
            ("+", Some(count @ 1..), Strings::Plus) => Some(Self::Extensions(count)),
            (_, _, Strings::Plus) => Self::parse_like_bash(suffix),
            _ => None,
        }
    }

    /// Parses `%END`, `#START`, `/OLD/NEW` and `//OLD/NEW`. GNU parallel reads a pattern there in
    /// ways that differ between its versions, so only plain text passes.
    fn parse_like_bash(suffix: &str) -> Option<Self> {
        let text = suffix.trim_start_matches(['%', '#', '/']);
        let (old, new) = text.split_once('/').unwrap_or((text, ""));
        let is_plain = |character: char| character.is_alphanumeric() || "_-./".contains(character);
        let escaped = |text: &str| text.replace('.', r"\.");

        let code = match &suffix[..suffix.len() - text.len()] {
            _ if text.is_empty() || !text.chars().all(is_plain) => return None,
            "%" | "%%" => format!("s:{}$::", escaped(text)),
            "#" | "##" => format!("s:^{}::", escaped(text)),
            "/" if text.contains('/') => format!("s:{}:{new}:", escaped(old)),
            "//" if text.contains('/') => format!("s:{}:{new}:g", escaped(old)),
            _ => return None,
        };

        Substitution::parse_all(code.as_bytes()).map(Self::Edited)
    }

    /// Returns this part of `path`.
    fn extract_from(&self, path: &[u8]) -> Vec<u8> {
        let last_slash = |path: &[u8]| path.iter().rposition(|byte| *byte == b'/');
        let name = last_slash(path).map_or(0, |slash| slash + 1);

        // A name with fewer extensions keeps all of them.
        let dot = |count: usize| {
            let mut dots = (name..path.len()).rev().filter(|at| path[*at] == b'.');
            count.checked_sub(1).and_then(|index| dots.nth(index)).unwrap_or(path.len())
        };

        let part = match self {
            Self::Path { without } => &path[..dot(*without)],
            Self::FileName { without } => &path[name..dot(*without)],
            Self::Extensions(count) => path.get(dot(*count) + 1..).unwrap_or_default(),
            Self::BeforeLastSlash => &path[..name.saturating_sub(1)],
            Self::Folder => {
                let path = without_final_slashes(path);
                last_slash(path).map_or(&b"."[..], |slash| without_final_slashes(&path[..=slash]))
            }
            Self::Edited(edits) => {
                return edits.iter().fold(path.to_vec(), |text, edit| edit.apply(&text));
            }
        };

        part.to_vec()
    }
}

/// The root keeps its slash.
fn without_final_slashes(path: &[u8]) -> &[u8] {
    let end = path.iter().rposition(|byte| *byte != b'/').map_or(1, |last| last + 1);
    &path[..end.min(path.len())]
}

/// Splits a word at its replacement strings. Other braces, such as awk's, stay text.
pub(super) fn parse_word(word: &[u8], syntax: &Syntax) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut text = Vec::new();
    let mut rest = word;
    while let Some((first, after)) = rest.split_first() {
        let name = after.strip_prefix(b"#").unwrap_or(after);
        let is_variable =
            text.ends_with(b"$") && matches!(name, [b'_' | b'A'..=b'Z' | b'a'..=b'z', ..]);
        // In curl's `%{URL}`, only the exact name of a column is one.
        let is_format = text.ends_with(b"%")
            && after.first().is_some_and(u8::is_ascii_alphabetic)
            && !syntax.names.iter().any(|name| after.starts_with(name.as_bytes()));
        let is_text = *first == b'{' && (is_variable || is_format);

        match Piece::parse_prefix(rest, syntax).filter(|_| !is_text) {
            Some((piece, length)) => {
                pieces.extend((!text.is_empty()).then(|| Piece::Text(std::mem::take(&mut text))));
                pieces.push(piece);
                rest = &rest[length..];
            }
            None => {
                text.push(*first);
                rest = after;
            }
        }
    }

    if !text.is_empty() || pieces.is_empty() {
        pieces.push(Piece::Text(text));
    }
    pieces
}
