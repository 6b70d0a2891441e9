//! Writes a script in which a variable stands for each value.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt as _;

use super::piece::Piece;
use super::place::{AllowedValues, PLACEHOLDER, Quoting, Refusal, Role};
use super::script::Script;
use super::{Values, has_space, shells, with_holes};
use crate::Invalid;

/// The word of a command that is a script.
#[derive(Clone, Debug)]
pub(super) struct ScriptWord {
    pub(super) script: Script,
    /// The replacement strings, by position in the script.
    pieces: BTreeMap<usize, Piece>,
    /// Whether the script sets its variables itself, because a wrapper may clear the environment.
    sets_variables: bool,
    splits_columns: bool,
}

impl ScriptWord {
    /// `start` is the command up to and with the shell.
    pub(super) fn new(pieces: Vec<Piece>, start: &[&[u8]], splits_columns: bool) -> Self {
        let (shell, wrappers) = start.split_last().expect("there is a shell");
        let script = Script::read(with_holes(&pieces), shells::may_lack_bash_syntax(shell));

        let mut at = 0;
        let mut holes = BTreeMap::new();
        for piece in pieces {
            let length = if let Piece::Text(text) = &piece { text.len() } else { 1 };
            holes.extend((!piece.is_text()).then_some((at, piece)));
            at += length;
        }

        // These two keep the environment, and would edit the values inside the script.
        let edits = |word: &&[u8]| shells::is_among(shells::program_name(word), "find xargs");
        let sets_variables = !wrappers.is_empty() && !wrappers.iter().any(edits);
        Self { script, pieces: holes, sets_variables, splits_columns }
    }

    /// Returns the script, and adds the variables that it does not set to `environment`.
    pub(super) fn expand(
        &self,
        values: Values<'_>,
        environment: &mut Vec<(String, OsString)>,
    ) -> Result<Vec<u8>, Invalid> {
        let writer = self.write(values, Some(environment.len()))?;
        if self.sets_variables {
            return Ok(writer.with_assignments());
        }

        environment.extend(writer.variables.into_iter().map(|(n, v)| (n, OsString::from_vec(v))));
        Ok(writer.text)
    }

    /// Returns the replacement strings in the place of a program, without quotes.
    pub(super) fn placeholders_as_programs(&self) -> Vec<&Piece> {
        let places = self.script.places.iter();
        let programs = places.filter(|(_, place)| {
            place.role == Some(Role::Program) && place.quoting == Quoting::None
        });
        programs.filter_map(|(at, _)| self.pieces.get(at)).collect()
    }

    /// Returns whether a word that a batch repeats has a space.
    pub(super) fn repeats_spaces(&self) -> bool {
        self.pieces.iter().any(|(at, piece)| match &self.script.places[at].role {
            Some(Role::Argument(word)) => {
                piece.repeats_for_each_input() && has_space(&self.script.text[word.clone()])
            }
            _ => false,
        })
    }

    /// Returns whether several values of `{}` stay one word outside of quotes and `eval`.
    pub(super) fn joins_values(&self) -> bool {
        !self.script.text.starts_with(b"eval ")
            && self.pieces.iter().any(|(at, piece)| {
                let place = &self.script.places[at];
                let joins = |role: &Role| *role != Role::Comment && !self.splits_into_words(role);
                piece.is_all_columns()
                    && place.quoting == Quoting::None
                    && place.role.as_ref().is_some_and(joins)
            })
    }

    fn splits_into_words(&self, role: &Role) -> bool {
        match role {
            Role::Argument(word) => word.len() == 1 || self.splits_columns,
            _ => *role == Role::Program,
        }
    }

    /// Returns the script with the values in it, quoted.
    pub(super) fn display_with_values(&self, values: Values<'_>) -> Result<Vec<u8>, Invalid> {
        if self.has_backticks_or_expansion() {
            let writer = self.write(values, Some(0))?;
            if writer.variables.iter().any(|(_, value)| AllowedValues::Plain.check(value).is_err())
            {
                return Ok(writer.with_assignments());
            }
        }
        Ok(self.write(values, None)?.text)
    }

    /// Returns whether a value may be in backticks or `${ }`, where quotes follow other rules.
    fn has_backticks_or_expansion(&self) -> bool {
        let text = &self.script.text;
        let mut depth = 0_usize;
        let is_in_braces = |pair: &[u8]| {
            depth = (depth + usize::from(pair == b"${")).saturating_sub((pair[1] == b'}').into());
            depth > 0 && pair[1] == PLACEHOLDER
        };
        text.contains(&b'`') || text.windows(2).any(is_in_braces)
    }

    fn write(&self, values: Values<'_>, earlier: Option<usize>) -> Result<Writer<'_>, Invalid> {
        let mut writer = Writer { word: self, earlier, text: Vec::new(), variables: Vec::new() };
        writer.write(0..self.script.text.len(), values).map(|()| writer)
    }
}

/// Writes a script with a variable for each value.
struct Writer<'a> {
    word: &'a ScriptWord,
    /// The number of variables that other scripts of the command have, or `None` to use none.
    earlier: Option<usize>,
    text: Vec<u8>,
    variables: Vec<(String, Vec<u8>)>,
}

impl Writer<'_> {
    /// Returns a script that sets its variables itself.
    fn with_assignments(self) -> Vec<u8> {
        let assign = |(name, value): &(String, Vec<u8>)| {
            [name.as_bytes(), b"=", &Quoting::None.quote_literal(value), b"; "].concat()
        };
        self.variables.iter().flat_map(assign).chain(self.text).collect()
    }

    /// Writes a part of the script, and repeats its words for the inputs of a batch.
    fn write(&mut self, range: Range<usize>, values: Values<'_>) -> Result<(), Invalid> {
        let ScriptWord { script, pieces, .. } = self.word;
        // An outer word starts earlier than those inside it, and repeats as a whole.
        let mut repeated = BTreeMap::new();
        for (at, _) in
            pieces.range(range.clone()).filter(|(_, piece)| piece.repeats_for_each_input())
        {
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
                Some(piece) => self.write_placeholder(piece, at, values)?,
                None => self.text.push(script.text[at]),
            }
            at += 1;
        }
        Ok(())
    }

    fn write_placeholder(
        &mut self,
        piece: &Piece,
        at: usize,
        values: Values<'_>,
    ) -> Result<(), Invalid> {
        let script = &self.word.script;
        let is_before_redirection = matches!(script.text.get(at + 1), Some(b'<' | b'>'));
        let place = &script.places[&at];
        let (Some(role), Some(row)) = (&place.role, values.rows.first()) else {
            return Err(Refusal::Unclear.into());
        };
        if *role == Role::Comment {
            return Ok(());
        }

        let mut columns = piece.values(row, &values)?;
        columns.iter().try_for_each(|column| place.accepts.check(column))?;
        if piece.repeats_for_each_input() && values.rows.len() > 1 {
            return Err(Refusal::NotRepeatable.into());
        }

        if !self.word.splits_into_words(role) || place.quoting != Quoting::None {
            columns = vec![columns.join(&b' ')];
        }

        for (index, value) in columns.into_iter().enumerate() {
            self.text.extend((index > 0).then_some(b' '));
            let is_syntax = place.quoting == Quoting::None
                && Quoting::None.quote_literal(&value) == value
                && needs_literal_value(&script.text[..at], &script.text[at + 1..]);
            let Some(earlier) = self.earlier.filter(|_| !is_syntax) else {
                self.write_literal(&value, place.quoting, is_before_redirection);
                continue;
            };

            let name = format!("ALTHING_VALUE_{}", earlier + self.variables.len() + 1);
            self.text.extend(place.quoting.variable_reference(&name).bytes());
            self.variables.push((name, value));
        }
        Ok(())
    }

    /// Empty quotes keep a value from extending the name in `$x{}`, or being the number in `{}>`.
    fn write_literal(&mut self, value: &[u8], quoting: Quoting, is_before_redirection: bool) {
        let before = self.text.iter().rfind(|byte| !byte.is_ascii_alphanumeric() && **byte != b'_');
        let is_number = value.iter().all(u8::is_ascii_digit) && quoting == Quoting::None;
        let expands = matches!(quoting, Quoting::None | Quoting::Double);

        if expands && before == Some(&b'$') || is_number && is_before_redirection {
            self.text.extend(b"\"\"");
        }
        self.text.extend(quoting.quote_literal(value));
    }
}

/// Returns whether a quoted variable between these texts means something else than its value: in
/// `{1..3}`, in `~user`, and in the pattern after `=~`. A value without shell syntax goes there as
/// text, as in GNU parallel.
fn needs_literal_value(before: &[u8], after: &[u8]) -> bool {
    let mut words = before.rsplit(u8::is_ascii_whitespace);
    let start = words.next().unwrap_or_default();
    let previous = words.find(|word| !word.is_empty());
    let is_in_braces = start.iter().rfind(|byte| b"{}".contains(byte)) == Some(&b'{');
    is_in_braces && (start.ends_with(b"..") || after.starts_with(b".."))
        || start == b"~"
        || previous == Some(b"=~")
}
