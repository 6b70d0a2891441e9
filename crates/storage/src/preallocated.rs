//! Preallocates zero-filled files ("spares") for future log segments.

use althing_core::{Disk, DiskError, DiskFile};

use crate::segment_header::parse_hex_suffix;

/// Bytes of zeros written per sync, so that a commit on another thread never waits for a whole
/// segment.
const ZERO_FILL_STEP: usize = 256 << 10;

/// A preallocated or recycled file that will become a log segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpareSegment {
    pub(crate) name: String,
}

impl SpareSegment {
    pub(crate) fn file_name(number: u64) -> String {
        format!("spare-{number:016x}")
    }

    pub(crate) fn parse_file_name(name: &str) -> Option<u64> {
        parse_hex_suffix("spare-", name)
    }
}

/// Creates a spare segment file. It really writes the zeros, so that later syncs need no file
/// system metadata updates.
///
/// This is slow, and belongs on a background thread.
#[derive(Debug)]
pub struct SpareSegmentMaker<D> {
    pub(crate) disk: D,
    pub(crate) name: String,
    pub(crate) size: u64,
}

impl<D: Disk> SpareSegmentMaker<D> {
    /// Creates the file. Pass the result to [`Wal::offer_spare`](crate::Wal::offer_spare).
    ///
    /// # Errors
    /// The disk is full or failed. The log is not affected, and creates segments itself if it has
    /// no spare.
    pub fn make(self) -> Result<SpareSegment, DiskError> {
        let Self { disk, name, size } = self;
        let made = disk.create(&name, size).and_then(|mut file| write_zeros(&mut file, size));
        if let Err(error) = made {
            // Report the first error. An unfinished spare is cleaned up when the store is next
            // opened.
            let _ = disk.remove(&name);
            return Err(error);
        }
        Ok(SpareSegment { name })
    }
}

/// Overwrites the first `size` bytes with zeros and syncs them.
pub(crate) fn write_zeros<F: DiskFile>(file: &mut F, size: u64) -> Result<(), DiskError> {
    let zeros = vec![0; ZERO_FILL_STEP.min(usize::try_from(size).unwrap_or(ZERO_FILL_STEP))];
    let mut offset = 0;
    while offset < size {
        let piece =
            usize::try_from(size - offset).map_or(zeros.len(), |rest| rest.min(zeros.len()));
        file.write_at(offset, &zeros[..piece])?;
        file.sync()?;
        offset += piece as u64;
    }
    Ok(())
}
