//! The replacement strings of GNU parallel.

use super::{Row, Values};

/// A part of a word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Piece {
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
pub(super) enum Part {
    Whole,
    WithoutExtension,
    FileName,
    Folder,
    FileStem,
}

impl Piece {
    /// The replacement string `{}`.
    pub(super) const INPUT: Self = Self::Input { column: None, part: Part::Whole };

    pub(super) const fn is_input(&self) -> bool {
        matches!(self, Self::Input { .. })
    }

    pub(super) const fn is_text(&self) -> bool {
        matches!(self, Self::Text(_))
    }

    /// Returns how many columns an input needs, up to a bound that no command reaches.
    pub(super) fn columns(&self) -> usize {
        match self {
            Self::Input { column: Some(column), .. } => column.unsigned_abs().min(1 << 16) as usize,
            _ => 1,
        }
    }

    pub(super) fn values(&self, row: &Row, values: &Values<'_>) -> Vec<Vec<u8>> {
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
pub(super) fn parse_word(word: &[u8]) -> Vec<Piece> {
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
