//! Small checksummed files that are replaced atomically.

use althing_core::codec::{Reader, Writer};
use althing_core::{Disk, DiskError, DiskErrorKind, DiskFile};

use crate::OpenError;

/// Returns the file's content, or `None` if the file does not exist.
///
/// # Errors
/// The checksum is wrong, the content exceeds `size_max` bytes, or the disk failed.
pub(crate) fn read<D: Disk>(
    disk: &D,
    name: &str,
    size_max: usize,
) -> Result<Option<Vec<u8>>, OpenError> {
    let file = match disk.open(name) {
        Err(DiskError { kind: DiskErrorKind::NotFound, .. }) => return Ok(None),
        file => file?,
    };
    let damaged = |why| OpenError::Damaged { file: name.into(), offset: 0, why };
    let mut bytes = vec![0; size_max + size_of::<u32>() + 1];
    let read = file.read_at(0, &mut bytes)?;
    if read == bytes.len() {
        return Err(damaged("the file is too long"));
    }
    bytes.truncate(read);
    let (_, checksum) = bytes.split_last_chunk().ok_or_else(|| damaged("the file is too short"))?;
    let checksum = u32::from_le_bytes(*checksum);
    bytes.truncate(read - size_of::<u32>());
    if crc32c::crc32c(&bytes) != checksum {
        return Err(damaged("checksum mismatch"));
    }
    Ok(Some(bytes))
}

/// Replaces the file's content atomically and durably.
///
/// # Errors
/// No space is left, or the disk failed.
pub(crate) fn write<D: Disk>(disk: &D, name: &str, bytes: Vec<u8>) -> Result<(), DiskError> {
    let unfinished = format!("{name}-new");
    let mut file = disk.create(&unfinished, 0)?;
    file.write_at(0, &with_checksum(bytes))?;
    file.sync()?;
    disk.rename(&unfinished, name)?;
    disk.sync_directory()
}

pub(crate) fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Like [`read`], for a file that contains one number.
pub(crate) fn read_number<D: Disk>(disk: &D, name: &str) -> Result<Option<u64>, OpenError> {
    let Some(bytes) = read(disk, name, size_of::<u64>())? else { return Ok(None) };
    let mut reader = Reader::new(&bytes);
    let number = reader.u64().and_then(|number| reader.finish().map(|()| number));
    let why = "malformed content";
    number.map(Some).map_err(|_| OpenError::Damaged { file: name.into(), offset: 0, why })
}

/// Like [`write()`], for a file that contains one number.
pub(crate) fn write_number<D: Disk>(disk: &D, name: &str, number: u64) -> Result<(), DiskError> {
    let mut bytes = Vec::new();
    Writer(&mut bytes).u64(number);
    write(disk, name, bytes)
}
