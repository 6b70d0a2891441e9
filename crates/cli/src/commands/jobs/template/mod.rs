//! Fills inputs into a command, so that the command receives them as data.
//!
//! In an ordinary word, an input's bytes replace its replacement string. In a script, a variable
//! does. Where a shell would parse the result again, only inputs that mean nothing to it pass.

mod piece;
mod place;
mod script;
mod script_word;
mod shells;
#[cfg(test)]
mod tests;
mod words;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use self::piece::{Piece, parse_word};
use self::place::{Accepts, HOLE, Refusal, Role};
use self::script_word::ScriptWord;
use self::shells::Usage;
use crate::failure::Failure;

/// The shell that runs a command that was given as one word.
const SHELL: &str = "sh";

/// One input, as its columns. An input without `--colsep` has one.
pub(super) type Row = Vec<Vec<u8>>;

/// What a task knows when its command is built.
#[derive(Clone, Copy)]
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
    words: Vec<Word>,
    /// Why the command has no place for an appended input.
    refusal: Option<Refusal>,
    /// The number of columns that the replacement strings need.
    columns: usize,
}

/// A command that is ready to run.
#[derive(Debug, Default)]
pub(super) struct Expanded {
    /// The program and its arguments.
    pub(super) words: Vec<OsString>,
    /// The environment variables that a script reads its inputs from.
    pub(super) variables: Vec<(String, OsString)>,
}

#[derive(Clone, Debug)]
enum Word {
    Ordinary(Vec<Piece>, Usage),
    Script(ScriptWord),
}

impl Template {
    /// Parses a command that has at least one word. The input goes at its end unless it names a
    /// place. A single word with spaces or shell syntax is a script for `sh`.
    pub(super) fn new(command: &[Vec<u8>]) -> Self {
        let is_one_script = matches!(command, [only] if has_shell_syntax(only));
        let shell = [SHELL.as_bytes(), b"-c"].into_iter().filter(|_| is_one_script);
        let command = shell.chain(command.iter().map(Vec::as_slice));
        let mut parsed: Vec<_> = command.map(parse_word).collect();
        let (given, is_appended) = (parsed.len(), parsed.iter().flatten().all(Piece::is_text));
        match (is_appended, is_one_script) {
            (true, true) => parsed[2].extend([Piece::Text(b" ".to_vec()), Piece::INPUT]),
            (true, false) => parsed.push(vec![Piece::INPUT]),
            (false, _) => {}
        }
        let columns = parsed.iter().flatten().map(Piece::columns).max().unwrap_or(1);
        let texts: Vec<Vec<u8>> = parsed.iter().map(|pieces| with_holes(pieces)).collect();
        let texts: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();
        let word = |(index, (pieces, usage)): (usize, (Vec<Piece>, Usage))| {
            match usage.script_of.filter(|_| index < given) {
                Some(shell) if shell == 0 || has_shell_syntax(texts[index]) => {
                    Word::Script(ScriptWord::new(pieces, &texts[..=shell]))
                }
                // `nice sh -c {}` has a script, and `grep sh -c {}` has none.
                Some(_) => Word::Ordinary(pieces, Usage { accepts: Accepts::Plain, ..usage }),
                None => Word::Ordinary(pieces, usage),
            }
        };
        let words: Vec<_> =
            parsed.into_iter().zip(shells::usages(&texts)).enumerate().map(word).collect();
        let refusal = is_appended.then(|| refusal_of_appending(&words)).flatten();
        Self { words, refusal, columns }
    }

    /// Returns the program, or `None` if the input chooses it.
    pub(super) fn program(&self) -> Option<&[u8]> {
        let Word::Ordinary(pieces, _) = &self.words[0] else { return None };
        match &pieces[..] {
            [Piece::Text(program)] => Some(program),
            _ => None,
        }
    }

    /// Fails if no task with `batch` inputs can be built, whatever they are.
    pub(super) fn check(&self, batch: usize) -> Result<(), Failure> {
        // Every place that accepts any input accepts this one.
        let rows = vec![vec![b"1".to_vec(); self.columns]; batch.min(2)];
        self.expand(Values { rows: &rows, sequence: 1, slot: 1 }).map(drop)
    }

    /// Returns whether some inputs are refused.
    pub(super) fn restricts_inputs(&self) -> bool {
        let rows = [vec![b"; /; .;".to_vec(); self.columns]];
        self.expand(Values { rows: &rows, sequence: 1, slot: 1 }).is_err()
    }

    /// Fills in the values. Fails if the command would not receive one of them as data.
    pub(super) fn expand(&self, values: Values<'_>) -> Result<Expanded, Failure> {
        self.refusal.map_or(Ok(()), Err)?;
        let (mut words, mut variables) = (Vec::new(), Vec::new());
        for word in &self.words {
            match word {
                Word::Ordinary(pieces, usage) => {
                    words.extend(expand_ordinary(pieces, *usage, values)?);
                }
                Word::Script(word) => words.push(word.expand(values, &mut variables)?),
            }
        }
        Ok(Expanded { words: words.into_iter().map(OsString::from_vec).collect(), variables })
    }
}

fn has_shell_syntax(word: &[u8]) -> bool {
    word.iter().any(|byte| b" \t\n|&;<>()$`".contains(byte))
}

fn with_holes(pieces: &[Piece]) -> Vec<u8> {
    let bytes = |piece: &Piece| match piece {
        Piece::Text(text) => text.clone(),
        _ => vec![HOLE],
    };
    pieces.iter().flat_map(bytes).collect()
}

/// Finds the commands that would run an appended input, or lose it.
fn refusal_of_appending(words: &[Word]) -> Option<Refusal> {
    match words {
        [.., Word::Script(ScriptWord { script, .. })] => {
            let role = &script.places.last_key_value()?.1.role;
            matches!(role, Some(Role::Comment | Role::Program)).then_some(Refusal::NoPlaceAtEnd)
        }
        [.., Word::Script(ScriptWord { script, .. }), _] => {
            let reads_name = script.text.windows(2).any(|it| matches!(it, b"$0" | b"{0"));
            (script.reads_arguments && !reads_name).then_some(Refusal::TakenAsName)
        }
        _ => None,
    }
}

/// Returns the word once for each input of a batch. A lone `{}` becomes a word for each column.
fn expand_ordinary(
    pieces: &[Piece],
    usage: Usage,
    values: Values<'_>,
) -> Result<Vec<Vec<u8>>, Failure> {
    let count = if pieces.iter().any(Piece::is_input) { values.rows.len() } else { 1 };
    if count > 1 && !usage.repeats {
        return Err(Refusal::NotRepeatable.into());
    }
    let mut words = Vec::new();
    for row in values.rows.iter().take(count) {
        let mut word = Vec::new();
        for piece in pieces {
            let columns = piece.values(row, &values);
            if !piece.is_text() {
                columns.iter().try_for_each(|column| usage.accepts.check(column))?;
            }
            word.push(columns);
        }
        match word.len() == 1 && usage.repeats {
            true => words.extend(word.into_iter().flatten()),
            false => words.push(word.iter().flat_map(|columns| columns.join(&b' ')).collect()),
        }
    }
    Ok(words)
}
