//! Fills inputs into a command, with the replacement strings of GNU parallel.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use super::script::{self, Script};

/// The shell that runs a command that was given as one word.
const SHELL: &str = "sh";

/// One input, as its columns. An input without `--colsep` has one.
pub(super) type Row = Vec<Vec<u8>>;

/// What a task knows when its command is built.
pub(super) struct Values<'a> {
    /// More than one with `--batch`.
    pub(super) rows: &'a [Row],
    /// The task's number, from 1.
    pub(super) sequence: u64,
    /// The worker's slot, from 1.
    pub(super) slot: u32,
}

/// A command with replacement strings.
#[derive(Clone, Debug)]
pub(super) struct Template {
    words: Vec<Vec<Piece>>,
    /// The index of the word that a shell runs as its script.
    script: Option<usize>,
}

/// A command that is ready to run.
#[derive(Debug, Default)]
pub(super) struct Expanded {
    /// The program and its arguments.
    pub(super) words: Vec<OsString>,
    /// The environment variables that a script reads its inputs from.
    pub(super) variables: Vec<(String, OsString)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(Vec<u8>),
    /// A column counts from 1, or from the end if it is negative. `None` means all.
    Input {
        column: Option<i32>,
        part: Part,
    },
    Sequence,
    Slot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Whole,
    WithoutExtension,
    FileName,
    Folder,
    FileStem,
}

impl Template {
    /// Parses a command that has at least one word. The input goes at its end unless it names a
    /// place. A single word with spaces or shell syntax is a script for `sh`.
    pub(super) fn new(command: &[Vec<u8>]) -> Self {
        let is_shell_syntax = |byte: &u8| b" \t\n|&;<>()$`".contains(byte);
        let is_script = matches!(command, [only] if only.iter().any(is_shell_syntax));
        let shell = [SHELL.into(), b"-c".to_vec()].into_iter().filter(|_| is_script);
        let command: Vec<Vec<u8>> = shell.chain(command.iter().cloned()).collect();
        let mut words: Vec<_> = command.iter().map(|word| parse_word(word)).collect();
        if words.iter().flatten().all(|piece| matches!(piece, Piece::Text(_))) {
            let input = Piece::Input { column: None, part: Part::Whole };
            match is_script {
                true => words[2].extend([Piece::Text(b" ".to_vec()), input]),
                false => words.push(vec![input]),
            }
        }
        Self { words, script: script::position(&command) }
    }

    /// Returns the program, or `None` if the input chooses it.
    pub(super) fn program(&self) -> Option<&[u8]> {
        match &self.words[0][..] {
            [Piece::Text(program)] => Some(program),
            _ => None,
        }
    }

    /// Fills in the values. An input stays one word, whatever it contains.
    pub(super) fn expand(&self, values: &Values<'_>) -> Expanded {
        let (mut words, mut variables) = (Vec::new(), Vec::new());
        for (index, word) in self.words.iter().enumerate() {
            if self.script == Some(index) {
                words.push(expand_script(word, values, &mut variables));
                continue;
            }
            // A word with an input repeats for each input of a batch.
            let has_input = word.iter().any(|piece| matches!(piece, Piece::Input { .. }));
            for row in values.rows.iter().take(if has_input { usize::MAX } else { 1 }) {
                match &word[..] {
                    [only] => words.extend(only.values(row, values)),
                    _ => words.push(
                        word.iter().flat_map(|it| it.values(row, values).join(&b' ')).collect(),
                    ),
                }
            }
        }
        Expanded { words: words.into_iter().map(OsString::from_vec).collect(), variables }
    }
}

/// Refers to each value by an environment variable, so that the shell never parses an input.
fn expand_script(
    pieces: &[Piece],
    values: &Values<'_>,
    variables: &mut Vec<(String, OsString)>,
) -> Vec<u8> {
    let mut script = Script::default();
    for piece in pieces {
        let rows = match piece {
            Piece::Text(text) => {
                script.push_text(text);
                continue;
            }
            Piece::Input { .. } => values.rows,
            Piece::Sequence | Piece::Slot => &values.rows[..values.rows.len().min(1)],
        };
        for (index, value) in rows.iter().flat_map(|row| piece.values(row, values)).enumerate() {
            let name = format!("ALTHING_VALUE_{}", variables.len() + 1);
            script.push_text(if index > 0 { b" " } else { b"" });
            script.push_variable(&name);
            variables.push((name, OsString::from_vec(value)));
        }
    }
    script.into_bytes()
}

impl Piece {
    fn values(&self, row: &Row, values: &Values<'_>) -> Vec<Vec<u8>> {
        match self {
            Self::Text(text) => vec![text.clone()],
            Self::Sequence => vec![values.sequence.to_string().into()],
            Self::Slot => vec![values.slot.to_string().into()],
            Self::Input { column: None, part } => {
                row.iter().map(|it| part.of(it).to_vec()).collect()
            }
            Self::Input { column: Some(column), part } => {
                let count = column.unsigned_abs() as usize;
                let index =
                    if *column > 0 { Some(count - 1) } else { row.len().checked_sub(count) };
                vec![index.and_then(|it| row.get(it)).map_or(&[][..], |it| part.of(it)).to_vec()]
            }
        }
    }

    /// Parses the text between braces.
    fn parse(inside: &[u8]) -> Option<Self> {
        let inside = std::str::from_utf8(inside).ok()?;
        let (column, suffix) = inside.split_at(inside.find(['.', '/']).unwrap_or(inside.len()));
        let part = match (column, suffix) {
            ("#", "") => return Some(Self::Sequence),
            ("%", "") => return Some(Self::Slot),
            (_, "") => Part::Whole,
            (_, ".") => Part::WithoutExtension,
            (_, "/") => Part::FileName,
            (_, "//") => Part::Folder,
            (_, "/.") => Part::FileStem,
            _ => return None,
        };
        let column =
            if column.is_empty() { None } else { Some(column.parse().ok().filter(|it| *it != 0)?) };
        Some(Self::Input { column, part })
    }
}

impl Part {
    fn of(self, path: &[u8]) -> &[u8] {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let name = slash.map_or(0, |slash| slash + 1);
        let dot = path[name..].iter().rposition(|byte| *byte == b'.');
        let extension = dot.map_or(path.len(), |dot| name + dot);
        match self {
            Self::Whole => path,
            Self::WithoutExtension => &path[..extension],
            Self::FileName => &path[name..],
            Self::FileStem => &path[name..extension],
            Self::Folder => slash.map_or(b".", |slash| &path[..slash.max(1)]),
        }
    }
}

/// Splits a word at its replacement strings. Other braces, such as awk's, stay text.
fn parse_word(word: &[u8]) -> Vec<Piece> {
    let (mut pieces, mut text, mut rest) = (Vec::new(), Vec::new(), word);
    while let Some((first, after)) = rest.split_first() {
        let end = after.iter().position(|byte| *byte == b'}').filter(|_| *first == b'{');
        match end.and_then(|end| Some((Piece::parse(&after[..end])?, end))) {
            Some((piece, end)) => {
                pieces.extend((!text.is_empty()).then(|| Piece::Text(std::mem::take(&mut text))));
                pieces.push(piece);
                rest = &after[end + 1..];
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

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(command: &[&str], rows: &[&[&str]]) -> Expanded {
        let bytes =
            |words: &[&str]| words.iter().map(|it| it.as_bytes().to_vec()).collect::<Vec<_>>();
        let rows: Vec<Row> = rows.iter().map(|row| bytes(row)).collect();
        Template::new(&bytes(command)).expand(&Values { rows: &rows, sequence: 7, slot: 2 })
    }

    fn expand(command: &[&str], rows: &[&[&str]]) -> Vec<OsString> {
        expanded(command, rows).words
    }

    fn prints(command: &[&str], rows: &[&[&str]]) -> String {
        let Expanded { words, variables } = expanded(command, rows);
        let output =
            std::process::Command::new(&words[0]).args(&words[1..]).envs(variables).output();
        String::from_utf8(output.expect("sh runs").stdout).expect("text")
    }

    #[test]
    fn replacement_strings_take_parts_of_the_input() {
        let command = ["c", "{}", "{.}", "{/}", "{//}", "out/{/.}.jpg", "{#}-{%}", "{x}", "{0}"];
        let expected =
            ["c", "a.d/b c.png", "a.d/b c", "b c.png", "a.d", "out/b c.jpg", "7-2", "{x}", "{0}"];
        assert_eq!(expand(&command, &[&["a.d/b c.png"]]), expected);
        assert_eq!(expand(&["c", "{.}", "{//}"], &[&["a.d/b"]]), ["c", "a.d/b", "a.d"]);
        assert_eq!(expand(&["c", "{//}"], &[&["/a"], &["a"]]), ["c", "/", "."]);
    }

    #[test]
    fn columns_and_batches_become_words() {
        assert_eq!(expand(&["c"], &[&["a", "b"]]), ["c", "a", "b"]);
        assert_eq!(expand(&["c", "{2/}", "{-2}", "{3}"], &[&["a", "x/b"]]), ["c", "b", "a", ""]);
        assert_eq!(expand(&["c", "-f{}", "{#}"], &[&["a"], &["b"]]), ["c", "-fa", "-fb", "7"]);
        assert_eq!(prints(&["printf [%s]"], &[&["a b"], &["c"]]), "[a b][c]");
        assert_eq!(prints(&["echo $(({} * {#})) {}>&1"], &[&["2"]]), "14 2\n");
    }

    #[test]
    fn an_input_never_becomes_shell_syntax() {
        let script =
            r#"f() { printf %s {} "{}" '{}' "$(printf %s {} "{}")" "`printf %s {}`"; }; f"#;
        for input in
            ["$(echo x)", "`echo x`", "a';echo x;'", "\";echo x;\"", "a\n b", "* ~", "\\", ""]
        {
            for command in
                [&[script][..], &["/bin/sh", "-ec", script], &["env", "sh", "-c", script]]
            {
                assert_eq!(prints(command, &[&[input]]), input.repeat(6));
            }
        }
    }
}
