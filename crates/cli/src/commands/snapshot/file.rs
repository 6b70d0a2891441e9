//! A backup file that appears under its name only when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_keyspace::Keyspace;
use althing_node::backup::{BackupFormat, BackupSummary, write_backup};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use crate::failure::{Failure, Kind};

/// A temporary file next to its destination. It is removed on drop, because a partial backup is
/// useless and contains keys.
#[derive(Debug)]
pub(crate) struct PartialFile {
    destination: PathBuf,
    path: PathBuf,
}

impl PartialFile {
    /// Checks that `file` can be created or replaced. Creates nothing yet.
    pub(crate) fn next_to(file: &Path) -> Result<Self, Failure> {
        // The final rename replaces the target, which would destroy a device file.
        if fs::metadata(file).is_ok_and(|found| !found.is_file()) {
            return Err(Failure::usage(format!("{} is not a regular file", file.display()))
                .hint("choose a new file, or a regular file to replace"));
        }
        if let Some(folder) = file.parent().filter(|it| !it.as_os_str().is_empty())
            && folder.try_exists().is_ok_and(|exists| !exists)
        {
            let message = format!("the folder {} does not exist", folder.display());
            return Err(
                Failure::new(Kind::Other, message).hint("create it, or choose another file")
            );
        }
        remove_stale_temporary_files(file);
        // The process ID keeps the name unique if an earlier backup is still running.
        let path = file.with_added_extension(format!("{}.part", std::process::id()));
        Ok(Self { destination: file.to_owned(), path })
    }

    /// Returns the temporary name.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the temporary file, or replaces it with an empty one.
    pub(crate) fn create(&self) -> Result<BufWriter<File>, Failure> {
        let file = create_private_file(&self.path).map_err(|error| self.write_error(&error))?;
        Ok(BufWriter::with_capacity(256 << 10, file))
    }

    /// Syncs the result of [`Self::create`] and moves it to its destination.
    pub(crate) fn persist(&self, file: BufWriter<File>) -> Result<(), Failure> {
        let synced = file.into_inner().map_err(io::Error::from).and_then(|it| it.sync_all());
        let persisted = synced.and_then(|()| rename_durably(&self.path, &self.destination));
        persisted.map_err(|error| self.write_error(&error))
    }

    /// Writes `keyspace` in Althing's format and moves the file to its destination.
    pub(crate) fn write_backup(&self, keyspace: &Keyspace) -> Result<BackupSummary, Failure> {
        let mut file = self.create()?;
        let bytes = write_backup(BackupFormat::Althing, &keyspace.snapshot(), &mut file);
        let bytes = bytes.map_err(|error| self.write_error(&error))?;
        self.persist(file).map(|()| BackupSummary::of(keyspace, bytes))
    }

    /// Describes a failed write.
    pub(crate) fn write_error(&self, error: &io::Error) -> Failure {
        let hint = match error.kind() {
            io::ErrorKind::PermissionDenied => "choose a folder that this user can write to",
            _ => "free disk space, or choose another file",
        };
        Failure::new(Kind::Other, format!("cannot write {}", self.destination.display()))
            .cause(error)
            .hint(hint)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // The file no longer exists if it was persisted.
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes temporary files of crashed backups to `file`, because they contain keys. A file must
/// also be a day old, because its writer may run on another machine.
fn remove_stale_temporary_files(file: &Path) {
    const STALE_AFTER: Duration = Duration::from_secs(86_400);
    let is_stale = |part: &Path| {
        let begun = part.file_name().map(Path::new)?.with_extension("");
        let process = Pid::from_raw(begun.extension()?.to_str()?.parse().ok()?)?;
        let is_part = part.extension()? == "part" && begun.file_stem() == file.file_name();
        let age = fs::metadata(part).ok()?.modified().ok()?.elapsed().ok()?;
        let is_stale = age > STALE_AFTER && test_kill_process(process) == Err(Errno::SRCH);
        Some(is_part && is_stale)
    };
    let folder = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    let entries = fs::read_dir(folder.unwrap_or_else(|| Path::new("."))).into_iter().flatten();
    for part in entries.flatten().map(|entry| entry.path()) {
        if is_stale(&part) == Some(true) {
            // A file that cannot be removed does not affect this backup.
            let _ = fs::remove_file(part);
        }
    }
}

/// Creates a new file with mode 0600, because a backup contains all keys and password hashes.
fn create_private_file(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

fn rename_durably(temporary: &Path, file: &Path) -> io::Result<()> {
    fs::rename(temporary, file)?;
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()
}
