//! A small file system for disk-full tests.

use std::fs::{File, remove_file};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::need;

/// A size-limited tmpfs. It is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk {
    folder: TempDir,
}

impl SmallDisk {
    /// Mounts a tmpfs of `megabytes` MiB. Returns `None` if that fails.
    pub fn mount(megabytes: u32) -> Option<Self> {
        need("root").assert_declared();
        let folder = tempfile::tempdir().expect("a temporary folder");
        let size = format!("size={megabytes}m,mode=755");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(folder.path())
            .output();
        if mounted.is_ok_and(|mounted| mounted.status.success()) {
            return Some(Self { folder });
        }
        eprintln!("mounting a tmpfs requires root");
        None
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Uses up all free space with a ballast file.
    pub fn fill(&self) {
        let mut ballast = File::create(self.ballast_path()).expect("the ballast file is created");
        let mut block = &[7; 1 << 20][..];
        // Halve the block size until not even one byte fits.
        while !block.is_empty() {
            match ballast.write_all(block) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    block = &block[..block.len() / 2];
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Deletes the ballast file.
    pub fn clear(&self) {
        remove_file(self.ballast_path()).expect("the disk was filled");
    }

    fn ballast_path(&self) -> PathBuf {
        self.path().join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount succeeds even if a server is still exiting.
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}
