//! The two connections to a file. They close before a fork, and reopen on their next use.
//!
//! SQLite keeps the locks of each open file in process-wide memory. A child that inherits an open
//! file believes that it has the parent's POSIX locks, also on a new connection.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use althing_engine_api::{Error, ErrorKind};
use rusqlite::Connection;

use super::file::{connect, map_error};
use super::identity::FileIdentity;

/// Every call into SQLite holds this for reading.
static IN_USE: RwLock<()> = RwLock::new(());
static ALL_FILES: Mutex<Vec<Arc<Shared>>> = Mutex::new(Vec::new());

/// Keeps the engine's files closed, until it is dropped in the parent and in the child.
#[derive(Debug)]
#[must_use = "the files can reopen as soon as this is dropped"]
pub struct ClosedForFork {
    _in_use: RwLockWriteGuard<'static, ()>,
}

/// Waits for the running transactions, and closes the engine's files. Call it before a `fork` whose
/// child uses this engine. Locks stay held, because they are rows.
pub fn close_for_fork() -> ClosedForFork {
    let in_use = IN_USE.write().unwrap_or_else(PoisonError::into_inner);
    lock(&ALL_FILES).iter().for_each(|file| file.close());
    ClosedForFork { _in_use: in_use }
}

/// Separate connections for reads and writes, so that reads do not wait for writes.
#[derive(Debug)]
pub(super) struct Connections(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    identity: Mutex<FileIdentity>,
    reader: Mutex<Option<Open>>,
    writer: Mutex<Option<Open>>,
}

#[derive(Debug)]
pub(super) struct Open {
    pub(super) connection: Connection,
    /// The write-ahead log, for syncing.
    pub(super) log: Arc<fs::File>,
    /// Distinguishes this connection from the ones before it.
    pub(super) serial: u64,
}

impl Connections {
    /// Opens the file, and creates it if necessary.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let _in_use = IN_USE.read();
        let writer = Open::new(path)?;
        let resolved = writer.path().to_owned();
        let identity = FileIdentity::of(path, &resolved).map_err(|it| disappeared(path, it))?;
        let identity = Mutex::new(identity);
        let writer = Mutex::new(Some(writer));
        // Keeps the absolute path, because the working directory can change before a reopen.
        let path = if path.exists() { resolved.into() } else { path.to_owned() };
        let shared = Arc::new(Shared { path, identity, reader: Mutex::default(), writer });
        lock(&ALL_FILES).push(shared.clone());
        Ok(Self(shared))
    }

    pub(super) fn check_not_replaced(&self) -> Result<(), Error> {
        lock(&self.0.identity).check_not_replaced()
    }

    pub(super) fn read<T>(
        &self,
        work: impl FnOnce(&mut Open) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.run(&self.0.reader, work)
    }

    pub(super) fn write<T>(
        &self,
        work: impl FnOnce(&mut Open) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.run(&self.0.writer, work)
    }

    fn run<T>(
        &self,
        slot: &Mutex<Option<Open>>,
        work: impl FnOnce(&mut Open) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let _in_use = IN_USE.read();
        let mut slot = lock(slot);
        let open = match slot.take() {
            Some(open) => open,
            None => self.reopen()?,
        };
        work(slot.insert(open))
    }

    fn reopen(&self) -> Result<Open, Error> {
        self.check_not_replaced()?;
        let open = Open::new(&self.0.path)?;
        let added = lock(&self.0.identity).add_logs(open.path());
        added.map(|()| open).map_err(|error| disappeared(&self.0.path, error))
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        let _in_use = IN_USE.read();
        self.0.close();
        lock(&ALL_FILES).retain(|file| !Arc::ptr_eq(file, &self.0));
    }
}

impl Shared {
    fn close(&self) {
        // SQLite deletes the `-wal` and `-shm` files when the last connection closes, so their
        // inodes can change.
        lock(&self.identity).forget_logs();
        lock(&self.reader).take();
        lock(&self.writer).take();
    }
}

impl Open {
    fn new(path: &Path) -> Result<Self, Error> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        let failed = |error| map_error(error, format!("cannot use the file {}", path.display()));
        let connection = connect(path).map_err(failed)?;
        // The first read creates the logs.
        connection.pragma_query(None, "schema_version", |_| Ok(())).map_err(failed)?;
        let log = open_wal(&connection).map_err(|error| {
            let message = format!("cannot open the write-ahead log of {}", path.display());
            Error::new(ErrorKind::Denied, message).with_source(error)
        })?;
        Ok(Self { connection, log: Arc::new(log), serial: SERIAL.fetch_add(1, Ordering::Relaxed) })
    }

    fn path(&self) -> &str {
        self.connection.path().expect("the database is a file")
    }
}

/// Opens the write-ahead log for syncing. It exists while any connection is open. SQLite holds no
/// POSIX lock on it, so closing this descriptor releases none.
fn open_wal(connection: &Connection) -> std::io::Result<fs::File> {
    let path = connection.path().expect("the database is a file");
    let log = fs::File::options().read(true).write(true).open(format!("{path}-wal"))?;
    // Sync the folder, so that a newly created log survives a crash.
    if let Some(folder) = Path::new(path).parent() {
        fs::File::open(folder)?.sync_all()?;
    }
    Ok(log)
}

fn disappeared(path: &Path, error: std::io::Error) -> Error {
    let message = format!("the file {} disappeared while it was opened", path.display());
    Error::new(ErrorKind::Server, message).with_source(error)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
