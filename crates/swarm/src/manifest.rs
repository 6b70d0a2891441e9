//! The list of files and digests that peers pass on.

use althing_core::codec::{DecodeError, Reader, Writer};

use crate::{Entry, Kind, Layout};

/// A SHA-256 digest.
pub type Digest = [u8; 32];

/// What a share consists of. The digest of its encoding names the content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The files.
    pub layout: Layout,
    /// One for each piece.
    pub digests: Vec<Digest>,
}

impl Manifest {
    /// Maximum size of the encoding, in bytes.
    pub const BYTES_MAX: usize = 128 << 20;

    /// Writes the manifest.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.u32(self.layout.entries().len() as u32);
        for Entry { path, kind, is_private } in self.layout.entries() {
            writer.bytes(path);
            writer.bool(*is_private);
            match kind {
                Kind::Folder => writer.u8(0),
                Kind::File { size, is_executable } => {
                    writer.u8(1);
                    writer.u64(*size);
                    writer.bool(*is_executable);
                }
                Kind::Link(target) => {
                    writer.u8(2);
                    writer.bytes(target);
                }
            }
        }
        writer.0.extend(self.digests.as_flattened());
    }

    /// Reads a manifest.
    ///
    /// # Errors
    /// The bytes are none, or its entries are no [`Layout`].
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut entries = Vec::new();
        // One entry too many fails the layout.
        for _ in 0..(reader.u32()? as usize).min(Layout::ENTRIES_MAX + 1) {
            let path = reader.bytes(Layout::PATH_BYTES_MAX)?.into();
            let is_private = reader.bool()?;
            let kind = match reader.u8()? {
                0 => Kind::Folder,
                1 => Kind::File { size: reader.u64()?, is_executable: reader.bool()? },
                2 => Kind::Link(reader.bytes(Layout::PATH_BYTES_MAX)?.into()),
                tag => return Err(DecodeError::UnknownTag { what: "entry", tag }),
            };
            entries.push(Entry { path, kind, is_private });
        }
        let layout =
            Layout::new(entries).or(Err(DecodeError::Invalid { what: "the list of files" }))?;
        let digests = reader.take(layout.piece_count() as usize * size_of::<Digest>())?;
        Ok(Self { layout, digests: digests.as_chunks().0.to_vec() })
    }
}
