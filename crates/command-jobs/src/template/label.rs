//! Text with replacement strings that is no command: a tag, or the path of a result.

use super::piece::{Piece, parse_word};
use super::{Syntax, Values};
use crate::Invalid;
use crate::pattern::WILDCARD;

/// Spaces join the values of several columns and inputs.
#[derive(Clone, Debug)]
pub struct Label(Vec<Piece>);

impl Label {
    /// Returns the label that is the input.
    pub fn input() -> Self {
        Self(vec![Piece::INPUT])
    }

    /// Fails if `text` has a replacement string that Althing lacks.
    pub fn new(text: &[u8], syntax: &Syntax) -> Result<Self, Invalid> {
        let pieces = parse_word(text, syntax);
        pieces
            .iter()
            .try_for_each(|piece| piece.values(&Vec::new(), &Values::new(&[], 1, 1)).map(drop))?;
        Ok(Self(pieces))
    }

    /// Returns whether it is the same for every task.
    pub fn is_constant(&self) -> bool {
        self.0.iter().all(Piece::is_text)
    }

    /// Returns whether it has `{%}`, which only the host of a task knows.
    pub(crate) fn uses_slot_number(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::Slot))
    }

    /// Makes each `*` outside of the replacement strings a [`WILDCARD`].
    pub(crate) fn with_wildcards(mut self) -> Self {
        for piece in &mut self.0 {
            if let Piece::Text(text) = piece {
                text.iter_mut().filter(|byte| **byte == b'*').for_each(|byte| *byte = WILDCARD);
            }
        }
        self
    }

    /// Like [`Self::fill`], once for each input and for each column that `{}` stands for.
    pub(crate) fn fill_each(&self, values: Values<'_>) -> Vec<Vec<u8>> {
        let mut texts = Vec::new();
        for row in values.rows {
            let parts = self.0.iter().map(|piece| piece.values(row, &values).unwrap_or_default());

            let parts = Vec::from_iter(parts);
            // A piece has no value beyond the end of a batch.
            texts.extend((0..parts.iter().map(Vec::len).max().unwrap_or(0)).filter_map(|column| {
                let chosen =
                    parts.iter().map(|part| part.get(column).or_else(|| part.first()).cloned());
                Some(chosen.collect::<Option<Vec<_>>>()?.concat())
            }));
        }
        texts
    }

    pub fn fill(&self, values: Values<'_>) -> Vec<u8> {
        let fill = |piece: &Piece| {
            let rows = values.rows.iter().take(if piece.repeats_for_each_input() {
                usize::MAX
            } else {
                1
            });
            let columns = rows.flat_map(|row| piece.values(row, &values).unwrap_or_default());
            columns.collect::<Vec<_>>().join(&b' ')
        };
        self.0.iter().flat_map(fill).collect()
    }
}
