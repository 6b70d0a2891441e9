//! One version of a share.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_swarm::{Entry, Kind, Manifest, Modes};

use super::files::digest;

#[derive(Debug)]
pub(super) struct Content {
    pub(super) manifest: Manifest,
    modes: Modes,
    /// What peers pass on. Its digest names the version.
    pub(super) encoded: Vec<u8>,
}

impl Content {
    pub(super) fn new(manifest: Manifest, modes: Modes) -> Self {
        let mut encoded = Vec::new();
        manifest.encode(&mut Writer(&mut encoded));
        modes.encode(&manifest.layout, &mut Writer(&mut encoded));
        Self { manifest, modes, encoded }
    }

    pub(super) fn decode(encoded: Vec<u8>) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(&encoded);
        let manifest = Manifest::decode(&mut reader)?;
        let modes = Modes::decode(&manifest.layout, &mut reader)?;
        Ok(Self { manifest, modes, encoded })
    }

    pub(super) fn with_implied_modes(self) -> Self {
        let modes = Modes::implied(&self.manifest.layout);
        Self::new(self.manifest, modes)
    }

    /// Returns whether `data` is that piece.
    pub(super) fn matches_piece(&self, piece: u32, data: &[u8]) -> bool {
        let Manifest { layout, digests } = &self.manifest;
        data.len() == layout.piece_length(piece) && digest(data) == digests[piece as usize]
    }

    /// Returns the source's name for the file or folder.
    pub(super) fn name(&self) -> &[u8] {
        &self.manifest.layout.entries()[0].path
    }

    /// Returns each entry with its mode.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&Entry, u32)> {
        self.manifest.layout.entries().iter().zip(self.modes.as_slice().iter().copied())
    }

    /// Like [`Self::entries`], without the links.
    pub(super) fn files_and_folders(&self) -> impl Iterator<Item = (&Entry, u32)> {
        self.entries().filter(|(entry, _)| !matches!(entry.kind, Kind::Link(_)))
    }
}
