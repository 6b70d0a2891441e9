//! Corrupts durable data on a simulated disk.

use althing_core::Random;

use super::SimDisk;
use super::media::FileId;

/// Size in bytes of a block that is misdirected or lost as a whole.
const BLOCK: usize = 4096;

/// A way to corrupt durable data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Corruption {
    /// A few bits flip.
    BitFlips,
    /// A block overwrites another one, and its original location is zeroed.
    MisdirectedWrite,
    /// A block is zeroed, as if it had never been written.
    ZeroedBlock,
    /// A file is truncated or deleted.
    LostFile,
}

/// The prefix of a file that may be corrupted.
#[derive(Clone, Debug)]
struct CorruptibleRegion {
    name: String,
    file: FileId,
    length: usize,
}

impl SimDisk {
    /// Corrupts durable data. Returns a description, or `None` if there is nothing to corrupt.
    ///
    /// The last synced write of the newest log segment is exempt, because no log can distinguish
    /// corruption there from a torn write. The newest segment is never deleted, because nothing
    /// refers to it and its loss cannot be detected.
    pub(crate) fn corrupt(&self, corruption: Corruption, random: &mut Random) -> Option<String> {
        match corruption {
            Corruption::BitFlips => self.flip_bits(random),
            Corruption::MisdirectedWrite => self.misdirect(random),
            Corruption::ZeroedBlock => self.zero_block(random),
            Corruption::LostFile => self.truncate_or_delete_file(random),
        }
    }

    /// Erases the whole disk.
    pub(crate) fn wipe(&self) {
        let state = &mut *self.0.borrow_mut();
        state.files.clear();
        state.names.clear();
        state.steps.clear();
        state.media.wipe();
    }

    /// Returns the durable file contents that may be corrupted, excluding temporary files.
    fn corruptible_regions(&self) -> Vec<CorruptibleRegion> {
        let state = self.0.borrow();
        let durable = || state.media.durable_files();
        let is_log = |name: &str| name.starts_with("log-");
        let newest = durable().filter(|(name, ..)| is_log(name)).map(|(name, ..)| name).max();
        let matters = |name: &str| !name.starts_with("spare-") && !name.starts_with("partial-");
        // Skip a file that is being renamed. It is not lost, although its new name is not durable
        // yet.
        let stays = |(name, file, ..): &(&String, FileId, usize, usize)| {
            matters(name) && state.names.get(*name) == Some(file)
        };
        let regions = durable().filter(stays);
        let regions = regions.map(|(name, file, length, last_synced)| CorruptibleRegion {
            name: name.clone(),
            file,
            length: if Some(name) == newest { last_synced.min(length) } else { length },
        });
        regions.filter(|region| region.length > 0).collect()
    }

    fn flip_bits(&self, random: &mut Random) -> Option<String> {
        let mut regions = self.corruptible_regions();
        // Prefer snapshots, because they are sent to other nodes.
        let is_snapshot = |region: &CorruptibleRegion| region.name.starts_with("snapshot-");
        if random.chance(0.5) && regions.iter().any(is_snapshot) {
            regions.retain(is_snapshot);
        }
        let CorruptibleRegion { name, file, length } = one_of(random, &regions)?;
        for _ in 0..=random.below(3) {
            let at = random.below(length as u64) as usize;
            let bit = 1 << random.below(8);
            self.alter_content(file, |content| {
                if let Some(byte) = content.get_mut(at) {
                    *byte ^= bit;
                }
            });
        }
        Some(format!("bits flipped in {name}"))
    }

    fn misdirect(&self, random: &mut Random) -> Option<String> {
        let regions = self.corruptible_regions();
        let from = one_of(random, &regions)?;
        let to = one_of(random, &regions)?;
        let source = draw_block_offset(&from, random);
        let target = draw_block_offset(&to, random);
        let mut block = Vec::new();
        self.alter_content(from.file, |content| {
            let end = content.len().min(source + BLOCK).min(from.length);
            block = content.get(source..end).unwrap_or_default().to_vec();
            if let Some(place) = content.get_mut(source..end) {
                place.fill(0);
            }
        });
        self.alter_content(to.file, |content| {
            let end = content.len().min(target + block.len()).min(to.length);
            if let Some(place) = content.get_mut(target..end) {
                let count = place.len();
                place.copy_from_slice(&block[..count]);
            }
        });
        Some(format!("block {source} of {} was written at {target} of {}", from.name, to.name))
    }

    fn zero_block(&self, random: &mut Random) -> Option<String> {
        let region = one_of(random, &self.corruptible_regions())?;
        let at = draw_block_offset(&region, random);
        self.alter_content(region.file, |content| {
            let end = content.len().min(at + BLOCK).min(region.length);
            if let Some(place) = content.get_mut(at..end) {
                place.fill(0);
            }
        });
        Some(format!("the block at {at} of {} was zeroed", region.name))
    }

    fn truncate_or_delete_file(&self, random: &mut Random) -> Option<String> {
        let regions = self.corruptible_regions();
        let newest = regions.iter().filter(|it| it.name.starts_with("log-")).map(|it| &it.name);
        let newest = newest.max().cloned();
        let CorruptibleRegion { name, file, length } = one_of(random, &regions)?;
        if random.chance(0.5) && Some(&name) != newest.as_ref() {
            let state = &mut *self.0.borrow_mut();
            state.names.remove(&name);
            state.media.remove_durable_name(&name);
            return Some(format!("{name} was deleted"));
        }
        let left = random.below(length as u64) as usize;
        self.alter_content(file, |content| content.truncate(left));
        Some(format!("{name} was truncated to {left} bytes"))
    }

    /// Applies `change` to both the durable and the cached content of a file.
    fn alter_content(&self, file: FileId, mut change: impl FnMut(&mut Vec<u8>)) {
        let state = &mut *self.0.borrow_mut();
        state.media.alter_content(file, &mut change);
        if let Some(content) = state.files.get_mut(&file) {
            change(content);
        }
    }
}

fn one_of(random: &mut Random, regions: &[CorruptibleRegion]) -> Option<CorruptibleRegion> {
    let count = regions.len() as u64;
    (count > 0).then(|| regions[random.below(count) as usize].clone())
}

/// Draws the offset of one of the region's blocks.
fn draw_block_offset(region: &CorruptibleRegion, random: &mut Random) -> usize {
    random.below(region.length.div_ceil(BLOCK) as u64) as usize * BLOCK
}
