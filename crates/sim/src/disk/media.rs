//! The durable layer of a simulated disk, which decides what survives a power loss.

use std::collections::BTreeMap;

use althing_core::Random;

/// Size in bytes of a sector, the unit of atomic writes.
const SECTOR: usize = 512;

/// Identifies a file independently of its name, like an inode number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId(pub(super) u64);

/// One operation on the disk.
#[derive(Clone, Debug)]
pub(super) enum DiskOperation {
    Create {
        name: String,
        file: FileId,
        size: usize,
    },
    Write {
        file: FileId,
        offset: usize,
        bytes: Box<[u8]>,
    },
    Sync {
        file: FileId,
    },
    /// A failed `fsync`. The kernel marks the pages clean, so a later successful sync does not
    /// write them. Readers still see them.
    FailedSync {
        file: FileId,
        seed: u64,
    },
    Rename {
        from: String,
        to: String,
    },
    Remove {
        name: String,
    },
    SyncNames,
    FailedSyncNames {
        seed: u64,
    },
}

impl DiskOperation {
    /// Returns the file whose content this step changes or syncs.
    pub(super) const fn file(&self) -> Option<FileId> {
        match self {
            Self::Create { file, .. }
            | Self::Write { file, .. }
            | Self::Sync { file }
            | Self::FailedSync { file, .. } => Some(*file),
            Self::Rename { .. } | Self::Remove { .. } | Self::SyncNames => None,
            Self::FailedSyncNames { .. } => None,
        }
    }
}

/// The durable file contents and names, with the unsynced changes on top of them.
#[derive(Debug, Default)]
pub(super) struct Media {
    files: BTreeMap<FileId, Content>,
    names: BTreeMap<String, FileId>,
    names_unsynced: Vec<DirectoryChange>,
    /// Whether individual unsynced sectors can survive a power loss.
    tears: bool,
}

#[derive(Debug, Default)]
struct Content {
    durable: Vec<u8>,
    unsynced: Vec<FileChange>,
    /// The offset of the last synced write.
    last_synced: usize,
    /// The page cache after a failed sync. Readers see it instead of `durable` until power is lost.
    cached: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
enum FileChange {
    /// Replaces the content with this many zeros.
    Resize(usize),
    Write {
        offset: usize,
        bytes: Box<[u8]>,
    },
}

#[derive(Clone, Debug)]
enum DirectoryChange {
    Link { name: String, file: FileId },
    Rename { from: String, to: String },
    Unlink { name: String },
}

impl Media {
    pub(super) fn new(tears: bool) -> Self {
        Self { tears, ..Self::default() }
    }

    /// Applies a step that was executed.
    pub(super) fn apply_step(&mut self, step: DiskOperation) {
        match step {
            DiskOperation::Create { name, file, size } => {
                self.files.entry(file).or_default().unsynced.push(FileChange::Resize(size));
                self.names_unsynced.push(DirectoryChange::Link { name, file });
            }
            DiskOperation::Write { file, offset, bytes } => {
                let content = self.files.entry(file).or_default();
                content.unsynced.push(FileChange::Write { offset, bytes });
            }
            DiskOperation::Sync { file } => self.files.entry(file).or_default().sync(),
            DiskOperation::FailedSync { file, seed } => {
                let content = self.files.entry(file).or_default();
                content.fail_to_sync(&mut Random::new(seed));
            }
            DiskOperation::Rename { from, to } => {
                self.names_unsynced.push(DirectoryChange::Rename { from, to })
            }
            DiskOperation::Remove { name } => {
                self.names_unsynced.push(DirectoryChange::Unlink { name })
            }
            DiskOperation::SyncNames => {
                for change in self.names_unsynced.drain(..) {
                    apply_directory_change(&mut self.names, change);
                }
                self.drop_unlinked_files();
            }
            DiskOperation::FailedSyncNames { seed } => {
                self.drop_random_directory_changes(&mut Random::new(seed))
            }
        }
    }

    /// Returns the name, ID, length and last synced write offset of each durable file.
    pub(super) fn durable_files(&self) -> impl Iterator<Item = (&String, FileId, usize, usize)> {
        self.names.iter().filter_map(|(name, file)| {
            let content = self.files.get(file)?;
            Some((name, *file, content.durable.len(), content.last_synced))
        })
    }

    /// Silently changes the durable content of a file.
    pub(super) fn alter_content(&mut self, file: FileId, change: &mut impl FnMut(&mut Vec<u8>)) {
        let Some(content) = self.files.get_mut(&file) else { return };
        change(&mut content.durable);
        if let Some(cached) = &mut content.cached {
            change(cached);
        }
    }

    /// Removes a durable name.
    pub(super) fn remove_durable_name(&mut self, name: &str) {
        self.names.remove(name);
    }

    /// Returns a copy of the durable state, without unsynced changes.
    pub(super) fn durable_copy(&self) -> Self {
        let content = |content: &Content| Content {
            durable: content.durable.clone(),
            last_synced: content.last_synced,
            ..Content::default()
        };
        let named = |file: &FileId| self.names.values().any(|other| other == file);
        let files = self.files.iter().filter(|(file, _)| named(file));
        let files = files.map(|(file, found)| (*file, content(found))).collect();
        Self { files, names: self.names.clone(), names_unsynced: Vec::new(), tears: self.tears }
    }

    /// Erases all files and names.
    pub(super) fn wipe(&mut self) {
        self.files.clear();
        self.names.clear();
        self.names_unsynced.clear();
    }

    /// Randomly drops or keeps unsynced changes. Returns whether a file was torn.
    pub(super) fn lose_power(&mut self, random: &mut Random) -> bool {
        let mut torn = false;
        for content in self.files.values_mut() {
            torn |= content.lose_power(random, self.tears);
        }
        self.drop_random_directory_changes(random);
        self.drop_unlinked_files();
        torn
    }

    /// Returns the names that a newly started process sees.
    pub(super) fn names(&self) -> BTreeMap<String, FileId> {
        let mut names = self.names.clone();
        for change in &self.names_unsynced {
            apply_directory_change(&mut names, change.clone());
        }
        names
    }

    /// Returns whether the file's visible content equals its durable content.
    pub(super) fn is_synced(&self, file: FileId) -> bool {
        let is_synced = |content: &Content| content.unsynced.is_empty() && content.cached.is_none();
        self.files.get(&file).is_some_and(is_synced)
    }

    /// Returns the content that a newly started process sees.
    pub(super) fn read(&self, file: FileId) -> Vec<u8> {
        let Some(content) = self.files.get(&file) else { return Vec::new() };
        let mut bytes = content.cached.as_ref().unwrap_or(&content.durable).clone();
        for change in &content.unsynced {
            change.apply(&mut bytes);
        }
        bytes
    }

    /// Keeps a random prefix of the unsynced directory changes or, in half of the cases, a random
    /// subset.
    fn drop_random_directory_changes(&mut self, random: &mut Random) {
        let count = self.names_unsynced.len();
        let in_order = random.chance(0.5);
        let prefix = random.below(count as u64 + 1) as usize;
        for (position, change) in self.names_unsynced.drain(..).enumerate() {
            let survives = if in_order { position < prefix } else { random.chance(0.5) };
            if survives {
                apply_directory_change(&mut self.names, change);
            }
        }
    }

    fn drop_unlinked_files(&mut self) {
        if self.files.len() > self.names.len() + self.names_unsynced.len() {
            let named = |file: &FileId| {
                let waits = |change: &DirectoryChange| match change {
                    DirectoryChange::Link { file: linked, .. } => linked == file,
                    DirectoryChange::Rename { .. } | DirectoryChange::Unlink { .. } => false,
                };
                self.names.values().any(|other| other == file)
                    || self.names_unsynced.iter().any(waits)
            };
            let unnamed: Vec<FileId> =
                self.files.keys().copied().filter(|file| !named(file)).collect();
            for file in unnamed {
                self.files.remove(&file);
            }
        }
    }
}

impl Content {
    fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            if let FileChange::Write { offset, .. } = &change {
                self.last_synced = *offset;
            }
            change.apply(&mut self.durable);
            if let Some(cached) = &mut self.cached {
                change.apply(cached);
            }
        }
    }

    fn fail_to_sync(&mut self, random: &mut Random) {
        let survives = draw_survival_rate(random);
        let cached = self.cached.get_or_insert_with(|| self.durable.clone());
        for change in self.unsynced.drain(..) {
            change.apply(cached);
            match change {
                // The file system journals file lengths, so they survive.
                FileChange::Resize(_) => change.apply(&mut self.durable),
                FileChange::Write { .. } => {
                    change.apply_in_part(&mut self.durable, survives, random);
                }
            }
        }
    }

    fn lose_power(&mut self, random: &mut Random, tears: bool) -> bool {
        self.cached = None;
        if self.unsynced.is_empty() {
            return false;
        }
        let survives = if tears { draw_survival_rate(random) } else { 0.0 };
        let mut sectors = SectorCounts::default();
        for change in self.unsynced.drain(..) {
            sectors.add(change.apply_in_part(&mut self.durable, survives, random));
        }
        sectors.kept > 0 && sectors.lost > 0
    }
}

/// Draws the probability that a sector survives.
fn draw_survival_rate(random: &mut Random) -> f64 {
    [0.0, 0.1, 0.5, 0.9, 1.0][random.below(5) as usize]
}

#[derive(Clone, Copy, Debug, Default)]
struct SectorCounts {
    kept: u64,
    lost: u64,
}

impl SectorCounts {
    const fn add(&mut self, other: Self) {
        self.kept += other.kept;
        self.lost += other.lost;
    }
}

impl FileChange {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Resize(size) => *content = vec![0; *size],
            Self::Write { offset, bytes } => write(content, *offset, bytes),
        }
    }

    fn apply_in_part(
        &self,
        content: &mut Vec<u8>,
        survives: f64,
        random: &mut Random,
    ) -> SectorCounts {
        let mut sectors = SectorCounts::default();
        let mut survives = || {
            let kept = random.chance(survives);
            sectors.add(SectorCounts { kept: u64::from(kept), lost: u64::from(!kept) });
            kept
        };
        match self {
            Self::Resize(_) => {
                if survives() {
                    self.apply(content);
                }
            }
            Self::Write { offset, bytes } => {
                let end = offset + bytes.len();
                let mut from = *offset;
                while from < end {
                    let to = (from / SECTOR * SECTOR + SECTOR).min(end);
                    if survives() {
                        write(content, from, &bytes[from - offset..to - offset]);
                    }
                    from = to;
                }
            }
        }
        sectors
    }
}

/// Writes `bytes` at `offset` and extends the content if needed.
pub(super) fn write(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        // In a debug build, `resize` checks each byte, which would be half of a run.
        content.extend_from_slice(&vec![0; end - content.len()]);
    }
    content[offset..end].copy_from_slice(bytes);
}

fn apply_directory_change(names: &mut BTreeMap<String, FileId>, change: DirectoryChange) {
    match change {
        DirectoryChange::Link { name, file } => {
            names.insert(name, file);
        }
        DirectoryChange::Rename { from, to } => {
            // The source name may have been lost.
            if let Some(file) = names.remove(&from) {
                names.insert(to, file);
            }
        }
        DirectoryChange::Unlink { name } => {
            names.remove(&name);
        }
    }
}
