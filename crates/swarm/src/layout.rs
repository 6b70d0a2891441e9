//! The files of a share, and the parts of them that make each piece.
//!
//! The pieces cut the contents of all files in a row, so small files share a piece.

use std::collections::BTreeSet;
use std::fmt;

/// The smallest and the largest piece. In between, a share has about [`PIECES_WANTED`].
const PIECE_BYTES: (u64, u64) = (256 << 10, 4 << 20);
const PIECES_WANTED: u64 = 1024;

/// Entries that are safe to create in an empty folder: no path or link leads out of the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    entries: Vec<Entry>,
    /// The size of all files up to and with each entry.
    ends: Vec<u64>,
}

/// A file, folder or link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Names that `/` separates. The first is that of the shared file or folder.
    pub path: Vec<u8>,
    /// What it is.
    pub kind: Kind,
    /// Whether only its owner may read it.
    pub is_private: bool,
}

/// The kind of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A folder, which can be empty.
    Folder,
    /// A regular file.
    File {
        /// Its size in bytes.
        size: u64,
        /// Whether its owner may run it.
        is_executable: bool,
    },
    /// A symbolic link with this target.
    Link(Vec<u8>),
}

/// The bytes of one file in a piece.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// The file.
    pub entry: &'a Entry,
    /// Where they start in the file.
    pub offset: u64,
    /// Their number.
    pub length: usize,
}

/// Why entries are no [`Layout`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidLayout {
    /// The entry that is to blame.
    pub path: Vec<u8>,
    /// What is wrong with it, as the rest of a sentence.
    pub reason: &'static str,
}

impl Layout {
    /// Maximum size of all files, in bytes.
    pub const BYTES_MAX: u64 = 1 << 40;
    /// Maximum number of entries.
    pub const ENTRIES_MAX: usize = 1_000_000;
    /// Maximum length of a path or a link's target, in bytes.
    pub const PATH_BYTES_MAX: usize = 4096;

    /// Checks `entries`. A folder must directly precede its entries, which are sorted by name.
    ///
    /// # Errors
    /// An entry is out of place, leads out of the first one, or exceeds a limit.
    pub fn new(entries: Vec<Entry>) -> Result<Self, InvalidLayout> {
        let mut ends = Vec::new();
        let mut folders = BTreeSet::new();
        let mut size = 0_u64;
        for (index, entry) in entries.iter().enumerate() {
            let path = &entry.path[..];
            let previous = index.checked_sub(1).map(|it| &entries[it]);
            let parent = path.iter().rposition(|byte| *byte == b'/').map(|end| &path[..end]);
            let has_place = match (previous, parent) {
                (Some(previous), Some(parent)) => {
                    folders.contains(parent) && names(&previous.path).lt(names(path))
                }
                (previous, parent) => previous.is_none() && parent.is_none(),
            };
            size = size.saturating_add(entry.size());
            let reason = match &entry.kind {
                _ if path.len() > Self::PATH_BYTES_MAX || !names(path).all(is_name) => {
                    "is no relative path"
                }
                _ if !has_place => "is out of order, or has no folder",
                _ if index >= Self::ENTRIES_MAX => "exceeds the limit of a million entries",
                _ if size > Self::BYTES_MAX => "exceeds the limit of 1 TiB",
                Kind::Link(target) if !stays_inside(path, target) => {
                    "is a link that can lead out of the folder"
                }
                kind => {
                    folders.extend((*kind == Kind::Folder).then_some(path));
                    ends.push(size);
                    continue;
                }
            };
            return Err(InvalidLayout { path: path.to_vec(), reason });
        }
        match entries.is_empty() {
            true => Err(InvalidLayout { path: Vec::new(), reason: "has no entry" }),
            false => Ok(Self { entries, ends }),
        }
    }

    /// Returns the entries. The first is the shared file or folder.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the size of all files, in bytes.
    pub fn size(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns the number of pieces.
    pub fn piece_count(&self) -> u32 {
        self.size().div_ceil(self.piece_bytes()) as u32
    }

    /// Returns the size of a piece, in bytes. Only the last one is shorter.
    pub fn piece_length(&self, piece: u32) -> usize {
        let (start, end) = self.bounds(piece);
        (end - start) as usize
    }

    /// Returns the parts of a piece, in order.
    pub fn parts(&self, piece: u32) -> impl Iterator<Item = Part<'_>> {
        let (start, end) = self.bounds(piece);
        let first = self.ends.partition_point(|it| *it <= start);
        let files = self.entries[first..].iter().zip(&self.ends[first..]);
        files
            .map(|(entry, file_end)| (entry, file_end - entry.size(), *file_end))
            .take_while(move |(_, file_start, _)| *file_start < end)
            .filter(|(entry, ..)| entry.size() > 0)
            .map(move |(entry, file_start, file_end)| Part {
                entry,
                offset: start.saturating_sub(file_start),
                length: (end.min(file_end) - start.max(file_start)) as usize,
            })
    }

    /// Manifests do not store the result, so the rule must not change.
    fn piece_bytes(&self) -> u64 {
        (self.size() / PIECES_WANTED).next_power_of_two().clamp(PIECE_BYTES.0, PIECE_BYTES.1)
    }

    fn bounds(&self, piece: u32) -> (u64, u64) {
        let at = |piece: u64| (piece * self.piece_bytes()).min(self.size());
        (at(piece.into()), at(u64::from(piece) + 1))
    }
}

impl Entry {
    /// Returns the size of a file, and zero for anything else.
    pub const fn size(&self) -> u64 {
        if let Kind::File { size, .. } = self.kind { size } else { 0 }
    }
}

impl fmt::Display for InvalidLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", String::from_utf8_lossy(&self.path), self.reason)
    }
}

impl std::error::Error for InvalidLayout {}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&0)
}

/// A target may climb only at its start, through real folders. After a name, which can be a link
/// itself, `..` could lead anywhere.
fn stays_inside(link: &[u8], target: &[u8]) -> bool {
    let steps = || names(target).filter(|it| !matches!(*it, b"" | b"."));
    let climbs = steps().take_while(|it| *it == b"..").count();
    (1..=Layout::PATH_BYTES_MAX).contains(&target.len())
        && target[0] != b'/'
        && climbs + 1 < names(link).count()
        && steps().skip(climbs).all(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line is `FOLDER/`, `LINK>TARGET`, or `FILE=SIZE`.
    fn layout(lines: &str) -> Result<Layout, InvalidLayout> {
        let entry = |line: &str| {
            let (path, kind) = match (line.split_once('>'), line.split_once('=')) {
                (Some((path, target)), _) => (path, Kind::Link(target.into())),
                (_, Some((path, size))) => {
                    (path, Kind::File { size: size.parse().expect("a size"), is_executable: false })
                }
                _ => (&line[..line.len() - 1], Kind::Folder),
            };
            Entry { path: path.into(), kind, is_private: false }
        };
        Layout::new(lines.split_whitespace().map(entry).collect())
    }

    #[test]
    fn nothing_leads_out_of_the_first_entry() {
        for lines in ["a=0", "a/ a/b/ a/b/c>../d a/b.c=1 a/d>./b/ a/e>."] {
            assert!(layout(lines).is_ok(), "{lines}");
        }
        for lines in [
            "",
            "../",
            "/etc=1",
            "a>b",
            "a/ b=1",
            "a/ a/../b=1",
            "a/ a//b=1",
            "a/ a/b=1 a/b=1",
            "a/ a/b/c=1",
            "a/ a/b>. a/b/c=1",
            "a/ a/b>..",
            "a/ a/b>/etc",
            "a/ a/b>. a/c>b/..",
            "a/ a/b=18446744073709551615 a/c=2",
        ] {
            assert!(layout(lines).is_err(), "{lines}");
        }
    }

    #[test]
    fn the_pieces_cover_each_byte_once() {
        let layout = layout("a/ a/b=262144 a/c=0 a/d=5 a/e/ a/f=600000 a/g=0").expect("valid");
        let parts = |piece| {
            Vec::from_iter(layout.parts(piece).map(|it| (it.entry.path[2], it.offset, it.length)))
        };
        assert_eq!(layout.piece_count(), 4);
        assert_eq!(parts(0), [(b'b', 0, 262_144)]);
        assert_eq!(parts(1), [(b'd', 0, 5), (b'f', 0, 262_139)]);
        assert_eq!((parts(3), layout.piece_length(3)), (vec![(b'f', 524_283, 75_717)], 75_717));
    }
}
