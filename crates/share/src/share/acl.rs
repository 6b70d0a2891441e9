//! The POSIX access control lists of a file or folder, as the bytes that Linux stores.

use std::io;
use std::path::Path;

use rustix::buffer::spare_capacity;
use rustix::fs::{XattrFlags, lgetxattr, lremovexattr, lsetxattr};
use rustix::io::Errno;

const ACCESS_ATTRIBUTE: &str = "system.posix_acl_access";
const DEFAULT_ATTRIBUTE: &str = "system.posix_acl_default";
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// A list is empty if the path has none.
pub(super) struct Acls {
    access: Vec<u8>,
    /// What a folder passes on to its new children.
    default: Vec<u8>,
}

impl Acls {
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        Ok(Self {
            access: read_acl(path, ACCESS_ATTRIBUTE)?,
            default: read_acl(path, DEFAULT_ATTRIBUTE)?,
        })
    }

    /// Returns the lists of something that is created in `folder`.
    pub(super) fn inherited_from(folder: &Path) -> io::Result<Self> {
        let default = read_acl(folder, DEFAULT_ATTRIBUTE)?;
        Ok(Self { access: default.clone(), default })
    }

    /// A list includes the mode, so this changes that too.
    pub(super) fn apply(&self, path: &Path) -> io::Result<()> {
        write_acl(path, ACCESS_ATTRIBUTE, &self.access)?;
        if path.is_dir() { write_acl(path, DEFAULT_ATTRIBUTE, &self.default) } else { Ok(()) }
    }
}

fn read_acl(path: &Path, name: &str) -> io::Result<Vec<u8>> {
    if !althing_os::disk::HAS_POSIX_ACLS {
        return Ok(Vec::new());
    }
    let mut list = Vec::with_capacity(ATTRIBUTE_BYTES_MAX);
    match lgetxattr(path, name, spare_capacity(&mut list)) {
        Ok(_) | Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Ok(list),
        Err(error) => Err(error.into()),
    }
}

fn write_acl(path: &Path, name: &str, list: &[u8]) -> io::Result<()> {
    match list {
        _ if read_acl(path, name)? == list => Ok(()),
        [] => Ok(lremovexattr(path, name)?),
        _ => Ok(lsetxattr(path, name, list, XattrFlags::empty())?),
    }
}
