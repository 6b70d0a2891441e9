//! Writes a script in which a variable stands for each value.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt as _;

use super::piece::Piece;
use super::place::{Place, Quoting, Refusal, Role};
use super::script::Script;
use super::{Values, shells, with_holes};
use crate::failure::Failure;

/// The word of a command that is a script.
#[derive(Clone, Debug)]
pub(super) struct ScriptWord {
    pub(super) script: Script,
    /// The replacement strings, by position in the script.
    pieces: BTreeMap<usize, Piece>,
    /// Whether the script sets its variables itself, because a wrapper may clear the environment.
    sets_variables: bool,
}

impl ScriptWord {
    /// `start` is the command up to and with the shell.
    pub(super) fn new(pieces: Vec<Piece>, start: &[&[u8]]) -> Self {
        let (shell, wrappers) = start.split_last().expect("there is a shell");
        let script = Script::read(with_holes(&pieces), shells::is_minimal(shell));
        let (mut at, mut holes) = (0, BTreeMap::new());
        for piece in pieces {
            let length = if let Piece::Text(text) = &piece { text.len() } else { 1 };
            holes.extend((!piece.is_text()).then_some((at, piece)));
            at += length;
        }
        // These two keep the environment, and would edit the values inside the script.
        let edits = |word: &&[u8]| shells::is_among(shells::program(word), "find xargs");
        let sets_variables = !wrappers.is_empty() && !wrappers.iter().any(edits);
        Self { script, pieces: holes, sets_variables }
    }

    /// Returns the script, and adds the variables that it does not set to `environment`.
    pub(super) fn expand(
        &self,
        values: Values<'_>,
        environment: &mut Vec<(String, OsString)>,
    ) -> Result<Vec<u8>, Failure> {
        let mut writer = Writer {
            word: self,
            earlier: environment.len(),
            text: Vec::new(),
            variables: Vec::new(),
        };
        writer.write(0..self.script.text.len(), values)?;
        let mut script = Vec::new();
        for (name, value) in writer.variables {
            if self.sets_variables {
                let parts: Vec<_> = value.split(|byte| *byte == b'\'').collect();
                script
                    .extend([name.as_bytes(), b"='", &parts.join(&br"'\''"[..]), b"'; "].concat());
            } else {
                environment.push((name, OsString::from_vec(value)));
            }
        }
        script.extend(writer.text);
        Ok(script)
    }
}

/// Writes a script with a variable for each value.
struct Writer<'a> {
    word: &'a ScriptWord,
    /// The number of variables that other scripts of the command have.
    earlier: usize,
    text: Vec<u8>,
    variables: Vec<(String, Vec<u8>)>,
}

impl Writer<'_> {
    /// Writes a part of the script, and repeats its words for the inputs of a batch.
    fn write(&mut self, range: Range<usize>, values: Values<'_>) -> Result<(), Failure> {
        let ScriptWord { script, pieces, .. } = self.word;
        // An outer word starts earlier than those inside it, and repeats as a whole.
        let mut repeated = BTreeMap::new();
        for (at, _) in pieces.range(range.clone()).filter(|(_, piece)| piece.is_input()) {
            if let (Some(Role::Argument(word)), 2..) = (&script.places[at].role, values.rows.len())
            {
                repeated.insert(word.start, word.end);
            }
        }
        let mut at = range.start;
        while at < range.end {
            if let Some(end) = repeated.get(&at) {
                for (index, rows) in values.rows.chunks(1).enumerate() {
                    self.text.extend((index > 0).then_some(b' '));
                    self.write(at..*end, Values { rows, ..values })?;
                }
                at = *end;
                continue;
            }
            match pieces.get(&at) {
                Some(piece) => self.write_place(piece, &script.places[&at], values)?,
                None => self.text.push(script.text[at]),
            }
            at += 1;
        }
        Ok(())
    }

    fn write_place(
        &mut self,
        piece: &Piece,
        place: &Place,
        values: Values<'_>,
    ) -> Result<(), Failure> {
        let (Some(role), Some(row)) = (&place.role, values.rows.first()) else {
            return Err(Refusal::Unclear.into());
        };
        if *role == Role::Comment {
            return Ok(());
        }
        let mut columns = piece.values(row, &values);
        columns.iter().try_for_each(|column| place.accepts.check(column))?;
        if piece.is_input() && values.rows.len() > 1 {
            return Err(Refusal::NotRepeatable.into());
        }
        let is_lone = matches!(role, Role::Argument(word) if word.len() == 1);
        if !(is_lone || *role == Role::Program && place.quoting == Quoting::None) {
            columns = vec![columns.join(&b' ')];
        }
        for (index, value) in columns.into_iter().enumerate() {
            let name = format!("ALTHING_VALUE_{}", self.earlier + self.variables.len() + 1);
            self.text.extend((index > 0).then_some(b' '));
            self.text.extend(place.quoting.reference(&name).bytes());
            self.variables.push((name, value));
        }
        Ok(())
    }
}
