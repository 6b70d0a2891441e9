//! The permission bits of a share's entries.

use althing_core::codec::{DecodeError, Reader, Writer};

use crate::{Entry, Kind, Layout};

/// The nine permission bits of each entry of a [`Layout`].
///
/// They follow the encoding of the manifest, where a peer that does not know them stops reading.
/// They are left out if the entries imply them, so such content has one digest in all versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Modes(Vec<u32>);

impl Modes {
    /// Takes a mode for each entry. That of a link does not count, and a missing one is implied.
    pub fn new(layout: &Layout, modes: impl IntoIterator<Item = u32>) -> Self {
        let mut modes = modes.into_iter();
        let mode_of = |entry: &Entry| match (modes.next(), &entry.kind) {
            (None, _) | (_, Kind::Link(_)) => implied(entry),
            (Some(mode), _) => mode & 0o777,
        };
        Self(layout.entries().iter().map(mode_of).collect())
    }

    /// Returns 644 or 755 for each entry, and 600 or 700 for a private one.
    pub fn implied(layout: &Layout) -> Self {
        Self::new(layout, [])
    }

    /// Returns the modes in the order of the entries.
    pub fn as_slice(&self) -> &[u32] {
        &self.0
    }

    /// Writes them after the manifest that has this layout.
    pub fn encode(&self, layout: &Layout, writer: &mut Writer<'_>) {
        if *self != Self::implied(layout) {
            self.0.iter().for_each(|mode| writer.u32(*mode));
        }
    }

    /// Reads them after the manifest that has this layout.
    ///
    /// # Errors
    /// Only some entries have one.
    pub fn decode(layout: &Layout, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = if reader.remaining() == 0 { 0 } else { layout.entries().len() };
        let modes: Result<Vec<u32>, _> = (0..count).map(|_| reader.u32()).collect();
        Ok(Self::new(layout, modes?))
    }
}

const fn implied(entry: &Entry) -> u32 {
    let is_data = matches!(entry.kind, Kind::File { is_executable: false, .. });
    let mode = if is_data { 0o644 } else { 0o755 };
    if entry.is_private { mode & 0o700 } else { mode }
}

#[test]
fn only_unusual_modes_are_written_and_no_special_bit_is_read() {
    let entry = Entry { path: b"a".into(), kind: Kind::Folder, is_private: false };
    let layout = Layout::new(vec![entry]).expect("valid");
    for (mode, length, read) in [(0o755, 0, 0o755), (0o775, 4, 0o775), (0o6755, 4, 0o755)] {
        let mut bytes = Vec::new();
        Modes(vec![mode]).encode(&layout, &mut Writer(&mut bytes));
        assert_eq!(bytes.len(), length);
        assert_eq!(Modes::decode(&layout, &mut Reader::new(&bytes)), Ok(Modes(vec![read])));
    }
}
