//! Builds a shell script in which each variable expands to exactly one word.

/// The shells whose `-c` takes a POSIX script.
const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// Returns the index of the script in a command such as `sh -c SCRIPT` or `nice bash -ec SCRIPT`.
pub(super) fn position(command: &[Vec<u8>]) -> Option<usize> {
    let is_shell = |word: &Vec<u8>| {
        let name = word.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        SHELLS.iter().any(|shell| shell.as_bytes() == name)
    };
    let has_c =
        |word: &Vec<u8>| word.starts_with(b"-") && !word.starts_with(b"--") && word.contains(&b'c');
    let shell = command.iter().position(is_shell)?;
    let flag = shell + command[shell..].iter().position(has_c)?;
    (flag + 1..command.len()).find(|index| !command[*index].starts_with(b"-"))
}

/// A script, and what is open at its end. A wrong guess can split a value, but never runs it.
#[derive(Debug, Default)]
pub(super) struct Script {
    text: Vec<u8>,
    open: Vec<Context>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Context {
    SingleQuotes,
    DoubleQuotes,
    Backticks,
    /// A subshell or a command substitution. Quoting starts afresh in it.
    Parentheses,
    /// One parenthesis of `$((`, or one inside it.
    Arithmetic,
}

impl Script {
    pub(super) fn push_text(&mut self, text: &[u8]) {
        use Context::{Arithmetic, Backticks, DoubleQuotes, Parentheses, SingleQuotes};
        self.text.extend(text);
        let mut rest = text;
        while !rest.is_empty() {
            let (length, opened): (_, &[Context]) = match (self.open.last(), rest) {
                (Some(SingleQuotes), [b'\'', ..])
                | (Some(DoubleQuotes), [b'"', ..])
                | (Some(Backticks), [b'`', ..])
                | (Some(Parentheses | Arithmetic), [b')', ..]) => {
                    self.open.pop();
                    (1, &[])
                }
                (Some(SingleQuotes), _) => (1, &[]),
                (_, [b'\\', _, ..]) => (2, &[]),
                (_, [b'$', b'(', b'(', ..]) => (3, &[Arithmetic, Arithmetic]),
                (_, [b'$', b'(', ..]) => (2, &[Parentheses]),
                (_, [b'`', ..]) => (1, &[Backticks]),
                (Some(DoubleQuotes), _) => (1, &[]),
                (Some(Arithmetic), [b'(', ..]) => (1, &[Arithmetic]),
                (_, [b'(', ..]) => (1, &[Parentheses]),
                (_, [b'\'', ..]) => (1, &[SingleQuotes]),
                (_, [b'"', ..]) => (1, &[DoubleQuotes]),
                _ => (1, &[]),
            };
            self.open.extend(opened);
            rest = &rest[length..];
        }
    }

    pub(super) fn push_variable(&mut self, name: &str) {
        let reference = match self.open.last() {
            Some(Context::SingleQuotes) => format!("'\"${{{name}}}\"'"),
            Some(Context::DoubleQuotes | Context::Arithmetic) => format!("${{{name}}}"),
            Some(Context::Backticks | Context::Parentheses) | None => format!("\"${{{name}}}\""),
        };
        self.text.extend(reference.bytes());
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.text
    }
}
