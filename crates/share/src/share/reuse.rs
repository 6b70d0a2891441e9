//! Finds the pieces that need not travel: zeros, and those in similar copies. Its calls block.
//!
//! A piece is put together from the older files with the same paths, so it does not matter where it
//! lies among all pieces. Its digest tells whether the guess is right. A similar copy may therefore
//! be damaged, or vanish meanwhile.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use althing_engine_api::Error;
use althing_swarm::{Layout, Manifest, Part};

use super::disk::find_path;
use super::files::{BlockingWork, Root, digest};
use super::peer::Phase;

/// Returns the pieces that hold only zeros, as new files do.
pub(super) fn zero_pieces(manifest: &Manifest) -> impl Iterator<Item = u32> {
    let mut digests = BTreeMap::new();
    (0..manifest.layout.piece_count()).filter(move |piece| {
        let length = manifest.layout.piece_length(*piece);
        let zeros = digests.entry(length).or_insert_with(|| digest(&vec![0; length]));
        *zeros == manifest.digests[*piece as usize]
    })
}

/// Writes the pieces that `similar` has to `root`, and adds them to the sorted list `stored`.
pub(super) fn copy_matching_pieces(
    similar: &Path,
    root: &Root,
    manifest: &Manifest,
    stored: &mut Vec<u32>,
    work: &BlockingWork,
) -> Result<(), Error> {
    let Manifest { layout, digests } = manifest;
    let missing = (0..layout.piece_count()).filter(|piece| stored.binary_search(piece).is_err());
    let missing = Vec::from_iter(missing);
    if missing.is_empty() {
        return Ok(());
    }

    let older = OlderFiles::list(similar, work);
    work.report.begin_phase(Phase::Checking, 0, layout.size());
    for piece in missing {
        work.check_not_cancelled()?;
        let mut guesses = older.read_piece_candidates(layout, piece);
        if let Some(data) = guesses.find(|data| digest(data) == digests[piece as usize]) {
            root.write_piece(layout, piece, &data)?;
            stored.push(piece);
        }
        work.report.progress.lock().bytes += layout.piece_length(piece) as u64;
    }
    stored.sort_unstable();
    Ok(())
}

/// The regular files of a similar copy. No link leads to them, so none is outside of it.
struct OlderFiles {
    root: Root,
    sizes: BTreeMap<PathBuf, u64>,
    /// Finds a file that was renamed.
    by_size: BTreeMap<u64, PathBuf>,
}

impl OlderFiles {
    fn list(root: &Path, work: &BlockingWork) -> Self {
        let mut sizes = BTreeMap::new();
        let _ = find_path(root, |path, found| {
            if found.is_file() {
                sizes.insert(path.to_owned(), found.len());
            }
            sizes.len() >= Layout::ENTRIES_MAX || work.check_not_cancelled().is_err()
        });
        let by_size = sizes.iter().map(|(path, size)| (*size, path.clone())).collect();
        Self { root: Root(root.to_owned()), sizes, by_size }
    }

    /// Bytes before an edit keep their distance to the file's start, and those after it to its end.
    fn read_piece_candidates(&self, layout: &Layout, piece: u32) -> impl Iterator<Item = Vec<u8>> {
        let places = |from_end| {
            layout.parts(piece).map(|part| self.locate(&part, from_end)).collect::<Option<Vec<_>>>()
        };

        let mut guesses = vec![places(false), places(true)];
        guesses.dedup();

        guesses.into_iter().flatten().filter_map(|places| {
            let mut data = Vec::new();
            for (path, offset, length) in places {
                let at = data.len();
                data.resize(at + length, 0);
                File::open(path).ok()?.read_exact_at(&mut data[at..], offset).ok()?;
            }
            Some(data)
        })
    }

    /// Returns the file, offset and length where `part` may be.
    fn locate(&self, part: &Part<'_>, from_end: bool) -> Option<(&Path, u64, usize)> {
        let size = part.entry.size();
        let same = self.sizes.get_key_value(&self.root.entry_path(part.entry));
        let (path, older_size) = same.or_else(|| self.by_size.get(&size).zip(Some(&size)))?;
        let offset =
            if from_end { older_size.checked_sub(size - part.offset)? } else { part.offset };
        Some((path, offset, part.length))
    }
}
