//! The blocks of a stream whose tasks have no result yet. They wait in temporary files, because an
//! attempt can be repeated and the stream cannot.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use parking_lot::{Condvar, Mutex};

use crate::scratch::{ScratchFolder, is_disk_full_error, waiting_bytes_max};

/// The number of blocks by which the reading runs ahead, unless the slots need more.
const READ_AHEAD_BLOCKS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct BlockWindow {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    folder: Option<ScratchFolder>,
    /// The size of each whole block, by the index of its task.
    blocks: BTreeMap<u64, u64>,
    slots: i64,
    is_unlimited: bool,
    is_closed: bool,
}

impl BlockWindow {
    /// Blocks until there is room, and creates the file of a block.
    pub(super) fn wait_and_create_block(&self, index: u64) -> io::Result<File> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !state.has_room());
        if state.folder.is_none() && !state.is_closed {
            state.folder = Some(ScratchFolder::new(&std::env::temp_dir()).map_err(write_error)?);
        }
        File::create(state.block_path(index)?).map_err(write_error)
    }

    /// On a full disk, it blocks until the tasks have freed their blocks.
    pub(super) fn write(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        loop {
            let before = self.state.lock().blocks.len();
            let Err(error) = file.write_all_at(bytes, at) else { return Ok(()) };
            let mut state = self.state.lock();
            if !is_disk_full_error(&error) || before == 0 || state.is_unlimited {
                return Err(write_error(error));
            }
            self.changed.wait_while(&mut state, |state| state.blocks.len() == before);
        }
    }

    pub(super) fn add(&self, index: u64, size: u64) {
        self.state.lock().blocks.insert(index, size);
    }

    pub(super) fn open(&self, index: u64) -> io::Result<(File, u64)> {
        let state = self.state.lock();
        let size = *state.blocks.get(&index).ok_or(io::ErrorKind::NotFound)?;
        Ok((File::open(state.block_path(index)?)?, size))
    }

    pub(super) fn free_block(&self, index: u64) {
        self.update_state(|state| {
            if state.blocks.remove(&index).is_some() {
                // The folder goes at the end in any case.
                let _ = state.block_path(index).and_then(fs::remove_file);
            }
        });
    }

    pub(super) fn add_slots(&self, slots: i64) {
        self.update_state(|state| state.slots += slots);
    }

    pub(super) fn set_unlimited(&self, is_unlimited: bool) {
        self.update_state(|state| state.is_unlimited = is_unlimited);
    }

    pub(super) fn close(&self) {
        self.update_state(|state| *state = State { is_closed: true, ..State::default() });
    }

    fn update_state(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }
}

impl State {
    fn has_room(&self) -> bool {
        let count = self.blocks.len();
        let is_near = count < READ_AHEAD_BLOCKS_MAX
            && self.blocks.values().sum::<u64>() < waiting_bytes_max();
        self.is_unlimited || is_near || count as i64 <= self.slots + self.slots / 2
    }

    fn block_path(&self, index: u64) -> io::Result<PathBuf> {
        Ok(self.folder.as_ref().ok_or(io::ErrorKind::NotFound)?.path.join(index.to_string()))
    }
}

fn write_error(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot keep a block in {:?} (TMPDIR): {error}", std::env::temp_dir()))
}
