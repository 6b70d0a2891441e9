//! Brings returned files to their places: whole, once, and from the attempt that counted.
//!
//! They arrive in a hidden folder beside their place, under the token of their attempt, and are
//! synced before the result is stored. The token of the stored result then says which to rename. A
//! crash in between loses nothing, because the next run reads all results again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};
use althing_process::blocking;
use parking_lot::Mutex;
use walkdir::WalkDir;

use super::stamp::is_edited_since;
use super::{CONTINUE_HINT, FileVersions};
use crate::host::feed;
use crate::indices::Indices;
use crate::link::tree::{self, Durability, STAGING_PREFIX, TransferError};
use crate::link::wire::WireReader;
use crate::protocol::AttemptError;
use crate::scratch;
use crate::stored::Text;

/// Paths start at this process's working folder.
pub(crate) struct ReturnedFiles {
    /// The name of each hidden folder.
    hidden: String,
    folders: Mutex<BTreeSet<PathBuf>>,
    /// The task that returns each file.
    owners: Arc<Mutex<BTreeMap<PathBuf, u64>>>,
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) job: u32,
    pub(crate) index: u64,
    pub(crate) token: u64,
}

/// The files of one attempt. Dropping it removes them.
pub(crate) struct StagedFiles {
    places: Vec<PathBuf>,
    new_paths: Vec<usize>,
}

#[derive(Default)]
struct Progress {
    /// The tasks that were done before this run. It may have published their files.
    earlier: BTreeSet<u64>,
    published: BTreeSet<u64>,
    /// The first path of a done task that is nowhere, and their number.
    missing: Option<(PathBuf, u64)>,
}

impl ReturnedFiles {
    pub(super) fn new(job: &str) -> Self {
        Self {
            hidden: format!("{STAGING_PREFIX}{job}"),
            folders: Mutex::default(),
            owners: Arc::default(),
            progress: Mutex::default(),
        }
    }

    pub(super) fn record_earlier_files(&self, index: u64, paths: &[Text], is_retired: bool) {
        if !is_retired {
            self.owners.lock().extend(paths.iter().map(|path| (path.as_path().to_owned(), index)));
        }
        self.progress.lock().earlier.extend(paths.first().map(|_| index));
    }

    pub(super) fn forget_tasks(&self, indices: &Indices) {
        self.owners.lock().retain(|_, owner| !indices.contains(*owner));
    }

    pub(super) fn is_from_earlier_run(&self, index: u64) -> bool {
        self.progress.lock().earlier.contains(&index)
    }

    pub(super) fn others_return_into(&self, folder: &Path, index: u64) -> bool {
        let folder = folder.strip_prefix(".").unwrap_or(folder);
        let owners = self.owners.lock();
        let mut inside =
            owners.range(folder.to_owned()..).take_while(|owned| owned.0.starts_with(folder));
        inside.any(|(_, owner)| *owner != index)
    }

    /// Returns `None` if the host lacks a file, which its verdict names.
    pub(crate) async fn stage(
        &self,
        attempt: Attempt,
        paths: Vec<Text>,
        from: &mut impl WireReader,
    ) -> Result<Option<StagedFiles>, AttemptError> {
        let index = attempt.index;
        let places = self.staging_paths(attempt, &paths);
        let mut staged = StagedFiles { places, new_paths: Vec::new() };

        match tree::receive(from, &staged.places, Durability::Synced).await {
            Ok(()) => {}
            Err(TransferError::Link) => return Err(AttemptError::Lost),
            Err(TransferError::Unreadable(_)) => return Ok(None),
            Err(TransferError::Unwritable(at, error)) => {
                return Err(write_error(paths[at].as_path(), &error));
            }
        }

        let owners = self.owners.clone();
        let check = move || {
            for (at, path) in paths.iter().map(Text::as_path).enumerate() {
                claim_destinations(&staged.places[at], path, index, &owners)
                    .map_err(|error| write_error(path, &error))?;
                staged.new_paths.extend(path.symlink_metadata().is_err().then_some(at));
            }
            Ok(Some(staged))
        };
        blocking(check).await
    }

    /// Returns the stamp of a task's `transfers`, which is the same before and after its files are
    /// renamed.
    pub(crate) async fn stamp_of_transfers(
        &self,
        transfers: FileVersions,
        attempt: Attempt,
        paths: &[Text],
        new_paths: &[usize],
    ) -> Result<u32, PathBuf> {
        let places = self.staging_paths(attempt, paths);
        let paths = paths.to_vec();
        let new_paths = new_paths.to_vec();
        blocking(move || transfers.stamp_after_returns(&paths, &places, &new_paths)).await
    }

    /// Renames the files of an attempt that has counted. It blocks.
    pub(super) fn publish(&self, attempt: Attempt, paths: &[Text]) -> Result<(), Error> {
        let mut progress = self.progress.lock();
        if progress.published.contains(&attempt.index) {
            return Ok(());
        }

        for (place, path) in
            self.staging_paths(attempt, paths).iter().zip(paths.iter().map(Text::as_path))
        {
            let failed = |error| {
                Error::new(ErrorKind::Aborted, format!("cannot return {path:?}"))
                    .with_source(error)
                    .with_hint(CONTINUE_HINT)
            };
            if place.try_exists().map_err(failed)? {
                move_into_place(place, path).map_err(failed)?;
            } else if !(progress.earlier.contains(&attempt.index) && path.exists()) {
                progress.missing.get_or_insert_with(|| (path.to_owned(), 0)).1 += 1;
            }
        }

        progress.published.insert(attempt.index);
        Ok(())
    }

    /// Removes the staged files of discarded attempts, once the job has stopped. It
    /// blocks.
    pub(super) fn clean_up_and_verify(&self) -> Result<(), Error> {
        let folders = self.folders.lock().clone();
        folders.iter().for_each(|folder| scratch::remove(folder));

        let Some((path, count)) = self.progress.lock().missing.take() else { return Ok(()) };
        let message = format!(
            "the tasks have run, but {count} of their returned paths are gone, such as {path:?}"
        );
        Err(Error::new(ErrorKind::Aborted, message)
            .with_hint("unless you or another run have taken them, run all again with --replace"))
    }

    pub(super) fn remove_empty_folders(&self) {
        self.folders.lock().iter().for_each(|folder| _ = fs::remove_dir(folder));
    }

    pub(super) fn staging_paths(
        &self,
        Attempt { job, index, token }: Attempt,
        paths: &[Text],
    ) -> Vec<PathBuf> {
        let place = |(at, path): (usize, &Text)| {
            let folder = path.as_path().with_file_name(&self.hidden);
            self.folders.lock().insert(folder.clone());
            folder.join(format!("{job:08x}.{index}.{token}.{at}"))
        };
        paths.iter().enumerate().map(place).collect()
    }
}

impl StagedFiles {
    /// Returns the positions of the paths that do not exist yet.
    pub(crate) fn keep(mut self) -> Vec<usize> {
        self.places.clear();
        std::mem::take(&mut self.new_paths)
    }
}

impl Drop for StagedFiles {
    fn drop(&mut self) {
        self.places.iter().for_each(|place| scratch::remove(place));
    }
}

/// Fails if the staged files could not take their places, or would take those of another task.
fn claim_destinations(
    place: &Path,
    path: &Path,
    index: u64,
    owners: &Mutex<BTreeMap<PathBuf, u64>>,
) -> io::Result<()> {
    for entry in WalkDir::new(place) {
        let entry = entry?;
        let target =
            PathBuf::from_iter(path.iter().chain(entry.path().iter().skip(place.iter().count())));
        let is_folder = entry.file_type().is_dir();
        let kind = entry.path().symlink_metadata()?.file_type();
        match target.metadata() {
            Ok(found) if found.file_type() == kind => {}
            Ok(_) => {
                return Err(io::Error::other(format!("{target:?} is another kind of file here")));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }

        let owner =
            if is_folder { index } else { *owners.lock().entry(target.clone()).or_insert(index) };
        if owner != index {
            return Err(io::Error::other(format!(
                "task {} returns {target:?} too; put {{#}} into the name",
                owner + 1
            )));
        }
    }
    Ok(())
}

/// Moves a staged file or folder to `path`. A folder that exists there keeps its other files.
fn move_into_place(place: &Path, path: &Path) -> io::Result<()> {
    if is_identical(place, path).unwrap_or(false) {
        return fs::remove_file(place);
    }

    if is_edited_since(path, place) {
        tracing::warn!("{path:?} was changed after its task, and stays without the task's result");
        return fs::remove_file(place);
    }

    if !path.is_dir() {
        match fs::rename(place, path) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }

    if !place.is_dir() {
        let copy =
            tempfile::NamedTempFile::with_prefix_in(STAGING_PREFIX, path.with_file_name("."))?;
        fs::copy(place, &copy)?;
        // Some network file systems refuse this.
        let _ = copy.as_file().set_modified(place.metadata()?.modified()?);
        copy.as_file().sync_all()?;
        copy.persist(path)?;
        return fs::remove_file(place);
    }

    fs::create_dir_all(path)?;
    for entry in Vec::from_iter(place.read_dir()?) {
        let entry = entry?;
        move_into_place(&entry.path(), &path.join(entry.file_name()))?;
    }
    fs::remove_dir(place)
}

/// Returns whether the staged file equals the one at `path`. That one then stays, because it can be
/// a link.
fn is_identical(place: &Path, path: &Path) -> io::Result<bool> {
    let stamp = |found: fs::Metadata| {
        (found.is_file(), found.len(), found.modified().ok(), found.permissions())
    };
    let (true, size, ..) = stamp(place.metadata()?) else { return Ok(false) };
    if stamp(place.metadata()?) != stamp(path.metadata()?) {
        return Ok(false);
    }

    let returned = File::open(place)?;
    let present = File::open(path)?;
    feed::chunks(0..size).try_fold(true, |is_same, chunk| {
        Ok(is_same
            && feed::read_range(&returned, chunk.clone())? == feed::read_range(&present, chunk)?)
    })
}

/// Blames a full or read-only disk on the submitter, because each further task would run in vain.
fn write_error(path: &Path, error: &io::Error) -> AttemptError {
    let reason = format!("cannot return {path:?}: {error}");
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
            AttemptError::OfSubmitter(reason)
        }
        _ if scratch::is_disk_full_error(error) => AttemptError::OfSubmitter(reason),
        _ => AttemptError::OfTask(reason),
    }
}
