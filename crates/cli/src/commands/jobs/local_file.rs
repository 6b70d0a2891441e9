//! Looks after the room that an SQLite file of jobs takes on its disk.
//!
//! No result depends on this, so a step that fails is left out.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing::EngineUrl;
use althing::resolver::Store;
use althing_command_jobs::scratch::free_bytes;
use rusqlite::{Connection, OpenFlags};
use rustix::fs::{FallocateFlags, fallocate};

/// A deletion writes to the log of SQLite first, which has about half of this size.
const RESERVE_BYTES: u64 = 8 << 20;
/// A file with less unused room stays as it is, and a small job needs no more.
const LITTLE_BYTES: u64 = 1 << 20;
/// The most data for which a file is rebuilt, which blocks all other writers.
const REBUILT_BYTES_MAX: u64 = 32 << 20;
/// Between two steps of shrinking, other writers have their turn.
const STEP_PAUSE: Duration = Duration::from_millis(2);
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// The value of `auto_vacuum` for a file that shrinks on request.
const INCREMENTAL: u64 = 2;

#[derive(Clone)]
pub(super) struct LocalFile {
    pub(super) path: PathBuf,
}

impl LocalFile {
    pub(super) fn of(store: &Store) -> Option<Self> {
        let url: EngineUrl = store.secret_url().parse().ok()?;
        let is_plain = url.scheme() == "sqlite" && !url.path().starts_with("file:");
        Some(Self { path: std::path::absolute(url.path()).ok().filter(|_| is_plain)? })
    }

    /// Returns the free bytes of its disk.
    pub(super) fn room(&self) -> Option<u64> {
        free_bytes(self.path.parent()?)
    }

    pub(super) fn is_full(&self) -> bool {
        self.room().is_some_and(|room| room < LITTLE_BYTES / 4)
    }

    /// Sets room aside for a deletion, and lets a new file shrink later. It blocks.
    pub(super) fn prepare(&self) {
        self.reserve(|all| all / 2);
        let _ = open(&self.path).and_then(|database| allow_shrinking(&database, LITTLE_BYTES));
    }

    /// Frees the reserve of a disk that has little room, until the result is dropped.
    pub(super) fn lend_reserve(&self) -> impl Send + use<> {
        let is_tight = self.room().is_some_and(|room| room < RESERVE_BYTES);
        let lent = self.reserved_bytes();
        let is_lent = is_tight && fs::remove_file(self.reserve_path()).is_ok();

        let take_back =
            move |file: Self| file.reserve(|all| lent.min(all.saturating_sub(LITTLE_BYTES)));
        is_lent.then(|| scopeguard::guard(self.clone(), take_back))
    }

    /// Gives the room of deleted jobs back to the disk. It blocks.
    pub(super) fn shrink(&self) {
        let _ = open(&self.path).and_then(|database| shrink(&database));
    }

    /// `share` says how much of all the room, with the present reserve, it may take.
    fn reserve(&self, share: impl FnOnce(u64) -> u64) {
        let path = self.reserve_path();
        let reserved = self.reserved_bytes();
        let wanted = RESERVE_BYTES.min(share(self.room().unwrap_or(0).saturating_add(reserved)));

        if wanted > reserved
            && let Ok(file) = File::options().append(true).create(true).open(&path)
        {
            let _ = fallocate(file, FallocateFlags::empty(), 0, wanted);
        }
    }

    fn reserved_bytes(&self) -> u64 {
        fs::metadata(self.reserve_path()).map_or(0, |found| found.len())
    }

    fn reserve_path(&self) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push("-reserve");
        path.into()
    }
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    database.busy_timeout(BUSY_TIMEOUT)?;
    database.execute_batch("PRAGMA synchronous = normal; PRAGMA checkpoint_fullfsync = true")?;
    Ok(database)
}

fn shrink(database: &Connection) -> rusqlite::Result<()> {
    let step_pages = LITTLE_BYTES / number(database, "page_size")?;
    let steps = number(database, "freelist_count")? / step_pages;
    if steps == 0 || !allow_shrinking(database, REBUILT_BYTES_MAX)? {
        return Ok(());
    }

    for _ in 0..=steps {
        database.pragma(None, "incremental_vacuum", step_pages as i64, |_| Ok(()))?;
        std::thread::sleep(STEP_PAUSE);
    }
    database.pragma(None, "wal_checkpoint", "truncate", |_| Ok(()))
}

/// Returns whether the file can shrink. To that end it rebuilds one with data up to `bytes_max`.
fn allow_shrinking(database: &Connection, bytes_max: u64) -> rusqlite::Result<bool> {
    if number(database, "auto_vacuum")? == INCREMENTAL {
        return Ok(true);
    }

    let pages = number(database, "page_count")?.saturating_sub(number(database, "freelist_count")?);
    // A rebuild can renumber the rows of an application's tables.
    let others = "SELECT 1 FROM sqlite_schema WHERE tbl_name NOT GLOB 'althing_*'
                     AND tbl_name NOT GLOB 'sqlite_*'";
    if pages * number(database, "page_size")? > bytes_max || database.prepare(others)?.exists([])? {
        return Ok(false);
    }

    database
        .execute_batch("PRAGMA temp_store = memory; PRAGMA auto_vacuum = incremental; VACUUM")?;
    Ok(true)
}

fn number(database: &Connection, pragma: &str) -> rusqlite::Result<u64> {
    database.pragma_query_value(None, pragma, |row| row.get(0)).map(i64::unsigned_abs)
}
