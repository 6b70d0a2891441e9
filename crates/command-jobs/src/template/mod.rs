//! Fills inputs into a command, so that the command receives them as data.
//!
//! In an ordinary word, an input's bytes replace its replacement string. In a script, a variable
//! does. Where a shell would parse the result again, only inputs that mean nothing to it pass.

mod ambiguity;
mod label;
mod piece;
mod place;
mod script;
mod script_word;
mod shells;
mod substitution;
mod syntax;
#[cfg(test)]
mod tests;
mod words;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

pub use self::ambiguity::{Doubt, find_doubt, to_script};
pub use self::label::Label;
use self::piece::{Column, Piece, parse_word};
use self::place::{AllowedValues, PLACEHOLDER, Quoting, Refusal, Role};
use self::script_word::ScriptWord;
use self::shells::WordUsage;
pub use self::syntax::{Strings, Syntax};
use crate::Invalid;

/// The shell of a quoted command whose job names none.
pub const DEFAULT_SHELL: &str = "sh";

/// One input, as its columns. An input without `--colsep` has one for each list.
pub type Row = Vec<Vec<u8>>;

/// What a task knows when its command is built.
#[derive(Clone, Copy)]
pub struct Values<'a> {
    /// All inputs of the task.
    batch: &'a [Row],
    /// The inputs for which the current word is still to be repeated.
    rows: &'a [Row],
    /// The task's number, from 1.
    sequence: u64,
    /// The worker's slot, from 1.
    slot: u32,
}

impl<'a> Values<'a> {
    pub const fn new(batch: &'a [Row], sequence: u64, slot: u32) -> Self {
        Self { batch, rows: batch, sequence, slot }
    }
}

/// A command with replacement strings.
#[derive(Clone, Debug)]
pub struct Template {
    words: Vec<Word>,
    /// Whether the user gave only the script, without the shell.
    is_one_script: bool,
    splits_columns: bool,
    /// Why the command as a whole cannot be built.
    refusal: Option<Refusal>,
    /// The number of columns that the replacement strings need.
    pub columns: usize,
    /// Whether a replacement string names an input by its place in the batch.
    pub counts_inputs: bool,
}

/// A command that is ready to run.
#[derive(Debug, Default)]
pub struct Expanded {
    /// The program and its arguments.
    pub words: Vec<OsString>,
    /// The environment variables that a script reads its inputs from.
    pub variables: Vec<(String, OsString)>,
}

#[derive(Clone, Debug)]
enum Word {
    Ordinary(Vec<Piece>, WordUsage),
    Script(ScriptWord),
}

impl Word {
    /// GNU parallel repeats only the text between two spaces, also inside quotes.
    fn repeats_spaces(&self) -> bool {
        match self {
            Self::Ordinary(pieces, _) => {
                pieces.iter().any(Piece::repeats_for_each_input) && has_space(&with_holes(pieces))
            }
            Self::Script(word) => word.repeats_spaces(),
        }
    }
}

impl Template {
    /// Parses a command that has at least one word. The input goes at its end unless it names a
    /// place. A single word is a script if there is a `shell`, or if it has spaces or shell syntax.
    pub fn new(command: &[Vec<u8>], syntax: &Syntax, shell: Option<&str>) -> Self {
        let is_one_script = matches!(command, [only] if shell.is_some() || has_shell_syntax(only));
        let start = [shell.unwrap_or(DEFAULT_SHELL), "-c"].into_iter().filter(|_| is_one_script);
        let start = start.map(|word| vec![Piece::Text(word.into())]);
        let mut parsed: Vec<_> =
            start.chain(command.iter().map(|word| parse_word(word, syntax))).collect();
        let given = parsed.len();
        let is_appended = !syntax.ignores_input && parsed.iter().flatten().all(Piece::is_text);
        match (is_appended, is_one_script) {
            (true, true) => parsed[2].extend([Piece::Text(b" ".to_vec()), Piece::INPUT]),
            (true, false) => parsed.push(vec![Piece::INPUT]),
            (false, _) => {}
        }

        let columns = parsed.iter().flatten().map(Piece::columns_needed).max().unwrap_or(1);
        let uses_input = parsed.iter().flatten().any(|piece| matches!(piece, Piece::Input(..)));
        let counts_inputs = parsed
            .iter()
            .flatten()
            .any(|piece| matches!(piece, Piece::Input(Column::OfBatch(_), _)));
        let texts: Vec<Vec<u8>> = parsed.iter().map(|pieces| with_holes(pieces)).collect();
        let texts: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();

        let splits_columns = syntax.splits_columns;
        let word = |(index, (pieces, usage)): (usize, (Vec<Piece>, WordUsage))| {
            match usage.script_of.filter(|_| index < given) {
                Some(shell) if shell == 0 || has_shell_syntax(texts[index]) => {
                    Word::Script(ScriptWord::new(pieces, &texts[..=shell], splits_columns))
                }
                // `nice sh -c {}` has a script, and `grep sh -c {}` has none.
                Some(_) => {
                    Word::Ordinary(pieces, WordUsage { accepts: AllowedValues::Plain, ..usage })
                }
                None => Word::Ordinary(pieces, usage),
            }
        };
        let words: Vec<_> =
            parsed.into_iter().zip(shells::usages(&texts)).enumerate().map(word).collect();

        let refusal = if syntax.ignores_input {
            uses_input.then_some(Refusal::NoInput)
        } else {
            is_appended.then(|| refusal_of_appending(&words)).flatten()
        };
        let repeats_spaces = syntax.counts_across_batch && words.iter().any(Word::repeats_spaces);
        let refusal = refusal.or_else(|| repeats_spaces.then_some(Refusal::RepeatedSpace));

        Self { words, is_one_script, splits_columns, refusal, columns, counts_inputs }
    }

    /// Returns the program, or `None` if the input chooses it.
    pub fn program(&self) -> Option<&[u8]> {
        let Word::Ordinary(pieces, _) = &self.words[0] else { return None };
        match &pieces[..] {
            [Piece::Text(program)] => Some(program),
            _ => None,
        }
    }

    /// Returns the values that stand in the place of a program, without quotes.
    pub fn programs_among(&self, values: Values<'_>) -> Vec<Vec<u8>> {
        let pieces = self.words.iter().enumerate().flat_map(|(index, word)| match word {
            Word::Ordinary(pieces, _) => pieces.iter().filter(|_| index == 0).collect(),
            Word::Script(word) => word.placeholders_as_programs(),
        });
        let inputs = pieces.filter(|piece| matches!(piece, Piece::Input(..)));
        inputs
            .filter_map(|piece| {
                piece.values(values.rows.first()?, &values).ok()?.into_iter().next()
            })
            .collect()
    }

    /// Returns whether the command names an input, and its tasks have none.
    pub const fn lacks_input(&self) -> bool {
        matches!(self.refusal, Some(Refusal::NoInput))
    }

    /// Returns whether the command is one quoted word.
    pub const fn is_one_script(&self) -> bool {
        self.is_one_script
    }

    /// Returns the text of each word that a shell runs, without its replacement strings.
    pub fn scripts(&self) -> impl Iterator<Item = &[u8]> {
        self.words.iter().filter_map(|word| match word {
            Word::Script(word) => Some(&word.script.text[..]),
            Word::Ordinary(..) => None,
        })
    }

    /// Returns whether several values of `{}` stay one word outside of quotes.
    pub fn joins_values(&self) -> bool {
        self.words.iter().any(|word| match word {
            Word::Ordinary(pieces, usage) => {
                pieces.iter().any(Piece::is_all_columns) && !self.splits(pieces, *usage)
            }
            Word::Script(word) => word.joins_values(),
        })
    }

    /// Fails if no task with `batch` inputs can be built, whatever they are.
    pub fn check(&self, batch: usize) -> Result<(), Invalid> {
        // Every place that accepts any input accepts this one.
        let rows = vec![vec![b"1".to_vec(); self.columns]; batch.min(2)];
        self.expand(Values::new(&rows, 1, 1)).map(drop)
    }

    /// Returns whether some inputs are refused.
    pub fn restricts_inputs(&self) -> bool {
        let rows = [vec![b"; /; .;".to_vec(); self.columns]];
        self.expand(Values::new(&rows, 1, 1)).is_err()
    }

    /// Fills in the values. Fails if the command would not receive one of them as data.
    pub fn expand(&self, values: Values<'_>) -> Result<Expanded, Invalid> {
        self.refusal.map_or(Ok(()), Err)?;

        let mut words = Vec::new();
        let mut variables = Vec::new();
        for word in &self.words {
            match word {
                Word::Ordinary(pieces, usage) => {
                    words.extend(self.expand_ordinary(pieces, *usage, values, |_, bytes| bytes)?);
                }
                Word::Script(word) => words.push(word.expand(values, &mut variables)?),
            }
        }

        Ok(Expanded { words: words.into_iter().map(OsString::from_vec).collect(), variables })
    }

    /// Like [`Self::expand`], as a line that does the same in a shell.
    pub fn show(&self, values: Values<'_>) -> Result<Vec<u8>, Invalid> {
        self.refusal.map_or(Ok(()), Err)?;

        let quote = |piece: &Piece, bytes: Vec<u8>| match piece {
            Piece::Text(_) => place::quote_text(&bytes),
            _ => Quoting::None.quote_literal(&bytes),
        };

        let mut words = Vec::new();
        for word in &self.words {
            match word {
                Word::Script(word) if self.is_one_script => {
                    return word.display_with_values(values);
                }
                Word::Script(word) => {
                    words.push(place::quote_text(&word.display_with_values(values)?))
                }
                Word::Ordinary(pieces, usage) => {
                    words.extend(self.expand_ordinary(pieces, *usage, values, quote)?);
                }
            }
        }

        Ok(words.join(&b' '))
    }

    /// Returns the word once for each input of a batch. A lone `{}` becomes a word for each column.
    fn expand_ordinary(
        &self,
        pieces: &[Piece],
        usage: WordUsage,
        values: Values<'_>,
        quote: impl Fn(&Piece, Vec<u8>) -> Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, Invalid> {
        let count =
            if pieces.iter().any(Piece::repeats_for_each_input) { values.rows.len() } else { 1 };
        if count > 1 && !usage.repeats {
            return Err(Refusal::NotRepeatable.into());
        }

        let splits = self.splits(pieces, usage);
        let mut words = Vec::new();
        for row in values.rows.iter().take(count) {
            let mut word: Option<Vec<u8>> = None;
            for piece in pieces {
                let mut columns = piece.values(row, &values)?;
                if !piece.is_text() {
                    columns.iter().try_for_each(|column| usage.accepts.check(column))?;
                }
                if !splits {
                    columns = vec![columns.join(&b' ')];
                }
                for (index, column) in columns.into_iter().enumerate() {
                    words.extend(word.take_if(|_| index > 0));
                    word.get_or_insert_default().extend(quote(piece, column));
                }
            }
            words.extend(word);
        }

        Ok(words)
    }

    /// Returns whether each column of an input becomes a word of its own.
    fn splits(&self, pieces: &[Piece], usage: WordUsage) -> bool {
        usage.repeats && (self.splits_columns || pieces.len() == 1)
    }
}

/// Returns whether a word has spaces or something else that only a shell can run.
pub fn has_shell_syntax(word: &[u8]) -> bool {
    word.iter().any(|byte| b" \t\n|&;<>()$`".contains(byte))
}

fn has_space(word: &[u8]) -> bool {
    word.iter().any(u8::is_ascii_whitespace)
}

/// Returns the text of a word, with a [`PLACEHOLDER`] for each replacement string.
fn with_holes(pieces: &[Piece]) -> Vec<u8> {
    let bytes = |piece: &Piece| match piece {
        Piece::Text(text) => text.clone(),
        _ => vec![PLACEHOLDER],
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
            let reads_name = script.text.windows(2).any(|pair| matches!(pair, b"$0" | b"{0"));
            (script.reads_arguments && !reads_name).then_some(Refusal::TakenAsName)
        }
        _ => None,
    }
}
