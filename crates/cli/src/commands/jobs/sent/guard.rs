//! Notices a change in a copy, which a task of root or another program can make despite its mode.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::cache::walk;

/// Its calls block.
pub(crate) struct Guard {
    pub(crate) folder: PathBuf,
    /// The number of entries, and the time of the last change.
    state: (u64, (i64, i64)),
    /// It becomes readable at the first change. Without it, each look reads all entries.
    events: Option<OwnedFd>,
}

impl Guard {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { events: watch(&folder), state: state(&folder), folder }
    }

    /// Returns `true` at once if nothing has happened. Otherwise [`Self::has_changed`] tells.
    pub(crate) fn is_quiet(&self) -> bool {
        self.events.as_ref().is_some_and(|it| rustix::io::ioctl_fionread(it) == Ok(0))
    }

    pub(crate) fn has_changed(&self) -> bool {
        state(&self.folder) != self.state
    }
}

fn state(folder: &Path) -> (u64, (i64, i64)) {
    let (mut count, mut last) = (0, (0, 0));
    let _ = walk(folder, |_, found| {
        (count, last) = (count + 1, last.max((found.mtime(), found.mtime_nsec())));
        Ok(())
    });
    (count, last)
}

#[cfg(target_os = "linux")]
fn watch(folder: &Path) -> Option<OwnedFd> {
    use rustix::fs::inotify::{CreateFlags, WatchFlags as On, add_watch, init};
    let events = init(CreateFlags::CLOEXEC).ok()?;
    let changes = On::MODIFY | On::CLOSE_WRITE | On::CREATE | On::DELETE | On::MOVE | On::MOVE_SELF;
    let add = |path: &Path, found: &std::fs::Metadata| match found.is_dir() {
        true => Ok(add_watch(&events, path, changes).map(drop)?),
        false => Ok(()),
    };
    walk(folder, add).ok().map(|()| events)
}

#[cfg(not(target_os = "linux"))]
fn watch(_: &Path) -> Option<OwnedFd> {
    None
}
