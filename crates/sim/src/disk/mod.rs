//! A simulated disk that keeps synced data and may lose any part of unsynced data.

mod corruption;
mod media;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use althing_core::{Disk, DiskError, DiskErrorKind, DiskFile, Random};

pub(crate) use corruption::Corruption;
use media::{DiskOperation, FileId, Media};

/// The disk of one node. Clones refer to the same disk.
///
/// Calls return immediately and writes are readable immediately, but simulated time passes between
/// the start and the end of a [`Lane`]'s work. A crash in that interval interrupts the work after a
/// random step. Synced steps are kept, unsynced ones may be partly kept, and later ones are
/// discarded.
#[derive(Clone, Debug)]
pub(crate) struct SimDisk(Rc<RefCell<State>>);

/// An open file of a [`SimDisk`].
#[derive(Debug)]
pub(crate) struct SimFile {
    disk: SimDisk,
    file: FileId,
    name: String,
}

/// A simulated thread that does disk I/O. Work in different lanes overlaps, and work in one lane
/// does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The log thread. Opening the store also uses this lane.
    Log,
    /// The thread that writes, reads and receives snapshots.
    Snapshots,
}

/// The kind of a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process crashed. The operating system keeps all written data.
    Process,
    /// The machine lost power. Unsynced data may be lost entirely or by sector.
    PowerLoss,
}

/// An injected fault that makes disk operations fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// The disk becomes full.
    Full {
        /// Number of bytes that still fit.
        after: u64,
    },
    /// The disk is full, and even an overwrite needs space, as on a copy-on-write file system.
    FullForOverwrites,
    /// The disk starts to return I/O errors.
    IoError {
        /// Number of operations that still succeed.
        after: u32,
    },
}

#[derive(Debug)]
struct State {
    media: Media,
    /// The file contents that readers see, including all steps so far.
    files: BTreeMap<FileId, Vec<u8>>,
    names: BTreeMap<String, FileId>,
    next_file: u64,
    /// The steps that a crash can still discard. The oldest has the number `first`.
    steps: VecDeque<(Lane, DiskOperation)>,
    first: u64,
    lane: Lane,
    /// For each lane, the first step of its work in progress.
    in_progress: [Option<u64>; 2],
    fault: Option<DiskFault>,
    random: Random,
}

impl SimDisk {
    /// Creates an empty disk. If `tears` is set, a power loss can keep individual unsynced sectors.
    /// Otherwise it drops all unsynced content.
    pub(crate) fn new(random: Random, tears: bool) -> Self {
        Self(Rc::new(RefCell::new(State::new(Media::new(tears), random))))
    }

    /// Returns an independent disk with this disk's durable data.
    pub(crate) fn durable_copy(&self, random: Random) -> Self {
        let state = self.0.borrow();
        let media = state.media.durable_copy();
        let names = media.names();
        let files = names.values().map(|file| (*file, media.read(*file))).collect();
        let next_file = state.next_file;
        Self(Rc::new(RefCell::new(State { files, names, next_file, ..State::new(media, random) })))
    }

    /// Attributes the following operations to work of this lane, which lasts until
    /// [`Self::complete_io`].
    pub(crate) fn begin_io(&self, lane: Lane) {
        let mut state = self.0.borrow_mut();
        let next = state.first + state.steps.len() as u64;
        let before = state.in_progress[lane as usize].replace(next);
        assert!(before.is_none(), "the work of a lane does not overlap");
        state.lane = lane;
    }

    /// Completes the lane's work, so that a crash can no longer interrupt it.
    pub(crate) fn complete_io(&self, lane: Lane) {
        let mut state = self.0.borrow_mut();
        state.in_progress[lane as usize] = None;
        state.move_completed_steps_to_media();
    }

    /// Injects a fault, or clears it with `None`.
    pub(crate) fn set_fault(&self, fault: Option<DiskFault>) {
        self.0.borrow_mut().fault = fault;
    }

    /// Simulates a crash: interrupts work in progress and, on power loss, drops unsynced data.
    /// Returns whether a write was torn.
    pub(crate) fn crash(&self, crash_kind: CrashKind) -> bool {
        let state = &mut *self.0.borrow_mut();
        // Fully synced files keep their visible content, which avoids copying most files.
        let is_open = |step: &(Lane, DiskOperation)| step.1.file();
        let open: BTreeSet<FileId> = state.steps.iter().filter_map(is_open).collect();
        state.interrupt_io();
        let State { media, random, files, names, .. } = state;
        files.retain(|file, _| !open.contains(file) && media.is_synced(*file));
        let torn = match crash_kind {
            CrashKind::Process => false,
            CrashKind::PowerLoss => media.lose_power(random),
        };
        *names = media.names();
        for file in names.values() {
            files.entry(*file).or_insert_with(|| media.read(*file));
        }
        torn
    }
}

impl State {
    const fn new(media: Media, random: Random) -> Self {
        Self {
            media,
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            next_file: 0,
            steps: VecDeque::new(),
            first: 0,
            lane: Lane::Log,
            in_progress: [None, None],
            fault: None,
            random,
        }
    }

    /// Moves the steps that a crash can no longer discard to the media.
    fn move_completed_steps_to_media(&mut self) {
        let next = self.first + self.steps.len() as u64;
        let until = self.in_progress.iter().flatten().copied().min().unwrap_or(next);
        for (_, step) in self.steps.drain(..usize::try_from(until - self.first).unwrap_or(0)) {
            self.media.apply_step(step);
        }
        self.first = until;
    }

    /// Interrupts each lane's work in progress after a random step.
    fn interrupt_io(&mut self) {
        let mut kept = [0_u64; 2];
        for (lane, started) in self.in_progress.iter().enumerate() {
            let Some(started) = *started else { continue };
            let skip = usize::try_from(started - self.first).unwrap_or(usize::MAX);
            let of_lane = |step: &&(Lane, DiskOperation)| step.0 as usize == lane;
            let count = self.steps.iter().skip(skip).filter(of_lane).count() as u64;
            kept[lane] = self.random.below(count + 1);
        }
        for (position, (lane, step)) in self.steps.drain(..).enumerate() {
            let lane = lane as usize;
            let is_open =
                self.in_progress[lane].is_some_and(|from| self.first + position as u64 >= from);
            if is_open && kept[lane] == 0 {
                continue;
            }
            kept[lane] = kept[lane].saturating_sub(u64::from(is_open));
            self.media.apply_step(step);
        }
        self.in_progress = [None, None];
    }

    fn record_step(&mut self, step: DiskOperation) {
        self.steps.push_back((self.lane, step));
        if self.in_progress == [None, None] {
            self.move_completed_steps_to_media();
        }
    }

    /// Reserves space for `bytes`, or fails if the disk is full.
    fn reserve_space(
        &mut self,
        operation: &'static str,
        file: &str,
        bytes: u64,
    ) -> Result<(), DiskError> {
        match &mut self.fault {
            Some(DiskFault::Full { after }) if *after >= bytes => *after -= bytes,
            Some(DiskFault::Full { .. } | DiskFault::FullForOverwrites) => {
                return Err(DiskError { operation, file: file.into(), kind: DiskErrorKind::Full });
            }
            Some(DiskFault::IoError { .. }) | None => {}
        }
        Ok(())
    }

    /// Counts one operation, or fails if an I/O error is due.
    fn check_io_error_fault(
        &mut self,
        operation: &'static str,
        file: &str,
    ) -> Result<(), DiskError> {
        let Some(DiskFault::IoError { after }) = &mut self.fault else { return Ok(()) };
        let Some(left) = after.checked_sub(1) else {
            let kind = DiskErrorKind::Failed("input/output error".into());
            return Err(DiskError { operation, file: file.into(), kind });
        };
        *after = left;
        Ok(())
    }

    fn find_file(&self, operation: &'static str, name: &str) -> Result<FileId, DiskError> {
        self.names.get(name).copied().ok_or_else(|| DiskError {
            operation,
            file: name.into(),
            kind: DiskErrorKind::NotFound,
        })
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.0.borrow().names.keys().cloned().collect())
    }

    fn create(&self, name: &str, length: u64) -> Result<SimFile, DiskError> {
        let state = &mut *self.0.borrow_mut();
        state.reserve_space("create", name, length)?;
        state.check_io_error_fault("create", name)?;
        let file = state.names.get(name).copied().unwrap_or_else(|| {
            state.next_file += 1;
            FileId(state.next_file)
        });
        let size = usize::try_from(length).expect("simulated files are small");
        state.files.insert(file, vec![0; size]);
        state.names.insert(name.into(), file);
        state.record_step(DiskOperation::Create { name: name.into(), file, size });
        Ok(SimFile { disk: self.clone(), file, name: name.into() })
    }

    fn open(&self, name: &str) -> Result<SimFile, DiskError> {
        let file = self.0.borrow().find_file("open", name)?;
        Ok(SimFile { disk: self.clone(), file, name: name.into() })
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let state = &mut *self.0.borrow_mut();
        let file = state.find_file("rename", from)?;
        state.check_io_error_fault("rename", from)?;
        state.names.remove(from);
        state.names.insert(to.into(), file);
        state.record_step(DiskOperation::Rename { from: from.into(), to: to.into() });
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        let state = &mut *self.0.borrow_mut();
        state.find_file("remove", name)?;
        state.check_io_error_fault("remove", name)?;
        state.names.remove(name);
        state.record_step(DiskOperation::Remove { name: name.into() });
        Ok(())
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        let state = &mut *self.0.borrow_mut();
        if let Err(error) = state.check_io_error_fault("sync", ".") {
            let seed = state.random.next_u64();
            state.record_step(DiskOperation::FailedSyncNames { seed });
            return Err(error);
        }
        state.record_step(DiskOperation::SyncNames);
        Ok(())
    }
}

impl DiskFile for SimFile {
    fn length(&self) -> Result<u64, DiskError> {
        let state = self.disk.0.borrow();
        Ok(state.files.get(&self.file).map_or(0, Vec::len) as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let state = self.disk.0.borrow();
        let bytes = state.files.get(&self.file).map_or(&[][..], Vec::as_slice);
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
        let count = buffer.len().min(bytes.len() - offset);
        buffer[..count].copy_from_slice(&bytes[offset..offset + count]);
        Ok(count)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let state = &mut *self.disk.0.borrow_mut();
        let offset = usize::try_from(offset).expect("simulated files are small");
        let end = offset + bytes.len();
        let grows = end.saturating_sub(state.files.get(&self.file).map_or(0, Vec::len));
        state.reserve_space("write", &self.name, grows as u64)?;
        state.check_io_error_fault("write", &self.name)?;
        if let Some(content) = state.files.get_mut(&self.file) {
            media::write(content, offset, bytes);
        }
        state.record_step(DiskOperation::Write { file: self.file, offset, bytes: bytes.into() });
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        let state = &mut *self.disk.0.borrow_mut();
        if let Err(error) = state.check_io_error_fault("sync", &self.name) {
            let seed = state.random.next_u64();
            state.record_step(DiskOperation::FailedSync { file: self.file, seed });
            return Err(error);
        }
        state.record_step(DiskOperation::Sync { file: self.file });
        Ok(())
    }
}

#[cfg(test)]
mod tests;
