//! What a command does with the place of a replacement string, and which inputs are safe there.

use std::ops::Range;

use althing_text::printable;

use crate::Invalid;

/// Stands for a replacement string in the text of a word. No argument of a process can contain it.
pub(super) const PLACEHOLDER: u8 = 0;

/// One replacement string in a script.
#[derive(Clone, Debug)]
pub(super) struct InsertionPoint {
    pub(super) quoting: Quoting,
    pub(super) accepts: AllowedValues,
    /// `None` until the command around the place has been read.
    pub(super) role: Option<Role>,
}

/// The quotes that are open at a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    None,
    Single,
    /// `$'...'`
    DollarSingle,
    /// Also a here-document and arithmetic: variables expand, and are not split.
    Double,
}

/// The part of a command that holds a place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The name of the program.
    Program,
    /// An argument that can be repeated, with the bytes that it covers in the script.
    Argument(Range<usize>),
    /// A word of which there must be exactly one, such as an assignment or a redirection.
    Single,
    Comment,
}

/// The values that are safe at a place. A later variant accepts fewer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AllowedValues {
    Anything,
    /// A shell may parse the value, so it must have no character that means something to a shell.
    Plain,
    /// A shell computes with the value. Bash runs the commands in anything else.
    Number,
    Nothing(Refusal),
}

/// Why a command cannot be built with any input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    Unclear,
    AfterDollar,
    AfterBackslash,
    EscapeInBackticks,
    LiteralDocument,
    BashSyntax,
    NotRepeatable,
    RepeatedSpace,
    InName,
    NoPlaceAtEnd,
    TakenAsName,
    NoInput,
}

impl Quoting {
    /// Returns the text that expands to exactly the value of a variable. The shell stops if the
    /// variable is missing, so that `rm -r data/{}` never becomes `rm -r data/`.
    pub(super) fn variable_reference(self, name: &str) -> String {
        match self {
            Self::None => format!("\"${{{name}?}}\""),
            Self::Single => format!("'\"${{{name}?}}\"'"),
            Self::DollarSingle => format!("'\"${{{name}?}}\"$'"),
            Self::Double => format!("${{{name}?}}"),
        }
    }

    /// Returns the text that stands for exactly `value`, as GNU parallel writes it.
    pub(super) fn quote_literal(self, value: &[u8]) -> Vec<u8> {
        let escaped = |special: &[u8]| {
            let escape =
                |byte: &u8| special.contains(byte).then_some(b'\\').into_iter().chain([*byte]);
            value.iter().flat_map(escape).collect()
        };
        match self {
            Self::None if is_alphanumeric_or(value, b"-_.+/") => value.to_vec(),
            Self::None => [b"'", &Self::Single.quote_literal(value)[..], b"'"].concat(),
            Self::Single => {
                value.split(|byte| *byte == b'\'').collect::<Vec<_>>().join(&br#"'"'"'"#[..])
            }
            Self::DollarSingle => escaped(b"\\'"),
            Self::Double => escaped(b"\\\"$`"),
        }
    }
}

/// Quotes a part of a command only if a shell would change it.
pub(super) fn quote_text(text: &[u8]) -> Vec<u8> {
    if is_alphanumeric_or(text, b"-_.+/=:,%@^") {
        text.to_vec()
    } else {
        Quoting::None.quote_literal(text)
    }
}

fn is_alphanumeric_or(text: &[u8], others: &[u8]) -> bool {
    !text.is_empty()
        && text.iter().all(|byte| byte.is_ascii_alphanumeric() || others.contains(byte))
}

impl AllowedValues {
    pub(super) fn check(self, value: &[u8]) -> Result<(), Invalid> {
        let input = || printable(value).chars().take(200).collect::<String>();
        match self {
            Self::Plain if !is_shell_safe(value) => {
                let message = format!("the input `{}` could be parsed as code there", input());
                Err(Invalid::new(message).hint(
                    "pass it as an argument: `sh -c 'tool \"$1\"' sh {}`; in a variable: `f={}; \
                     trap 'rm \"$f\"' EXIT`; or quoted by bash: \
                     `ssh HOST tool \"$(printf %q {})\"`",
                ))
            }
            Self::Number if !is_numeric_expression(value) => {
                let message = format!("the script computes with `{}`, which is no number", input());
                Err(Invalid::new(message).hint("remove that input, or select a column: {2}"))
            }
            Self::Nothing(refusal) => Err(refusal.into()),
            Self::Anything | Self::Plain | Self::Number => Ok(()),
        }
    }
}

fn is_shell_safe(value: &[u8]) -> bool {
    let is_plain =
        |character: char| character.is_alphanumeric() || "_-./,:@%+=".contains(character);
    std::str::from_utf8(value).is_ok_and(|text| !text.is_empty() && text.chars().all(is_plain))
}

/// Accepts numbers and operators. A shell takes what starts with a digit for a number, or fails.
fn is_numeric_expression(value: &[u8]) -> bool {
    let is_literal = |text: &[u8]| {
        text.first().is_none_or(u8::is_ascii_digit)
            && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b".#".contains(byte))
    };
    !value.trim_ascii().is_empty()
        && value.split(|byte| b" +-*/%()<>".contains(byte)).all(is_literal)
}

impl From<Refusal> for Invalid {
    fn from(refusal: Refusal) -> Self {
        let (message, hint) = match refusal {
            Refusal::Unclear => (
                "the script's quotes or brackets are unbalanced, or shells read them differently",
                "correct them, or pass the input as an argument: `sh -c 'tool \"$1\"' sh {}`",
            ),
            Refusal::AfterDollar => (
                "a replacement string follows `$`, so it could also be a variable of the shell",
                "write $1 for the shell's argument, {1} for a column, or \\${} for a dollar sign",
            ),
            Refusal::AfterBackslash => (
                "a replacement string follows a backslash",
                "write \\\\{} for a backslash and the input, or '{''}' for two braces",
            ),
            Refusal::EscapeInBackticks => (
                "a replacement string follows an escape between backticks",
                "write $(...) instead of the backticks",
            ),
            Refusal::LiteralDocument => (
                "a replacement string is in the delimiter of a here-document, or in a \
                 here-document that expands nothing",
                "write { } for literal braces, and pass the input as an argument or a variable",
            ),
            Refusal::BashSyntax => (
                "a replacement string follows `&>`, `[[` or `$'`, which sh reads differently",
                "write `bash -c SCRIPT`",
            ),
            Refusal::NotRepeatable => (
                "a batch repeats each word that has a replacement string, and this command has \
                 one that cannot be repeated",
                "write a loop: `for f in {}; do tool \"$f\" > \"$f.out\"; done`",
            ),
            Refusal::RepeatedSpace => (
                "a word with a replacement string has a space, so a part of it or all could repeat",
                "write --batch COUNT to repeat all of it, or -m or -n COUNT to repeat nothing",
            ),
            Refusal::InName => (
                "a replacement string could be a part of a variable's name",
                "write ${NAME}_{} for a value and the input, or use an associative array",
            ),
            Refusal::NoPlaceAtEnd => (
                "the script has no replacement string, and its end is no place for an argument",
                "write {} where the input belongs, or `# {}` at the end to ignore it",
            ),
            Refusal::TakenAsName => (
                "the script reads its arguments, but the shell would take the input as $0",
                "write {} in the script, or `sh {}` after it",
            ),
            Refusal::NoInput => (
                "a count of 0 gives the command no input, but it has a place for one",
                "remove the replacement string, or the option",
            ),
        };
        Self::new(message).hint(hint)
    }
}
