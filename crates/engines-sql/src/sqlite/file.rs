//! Access to the SQLite file: a read connection, a writer thread and a sync thread.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::{Duration, Instant};

use althing_engine_api::{Error, ErrorKind};
use althing_os::disk::{self, Location};
use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior};
use tokio::sync::{mpsc, oneshot};

use super::call::Call;
use super::connections::{Connections, Open};
use super::format;
use super::routines::{self, Tables};
use crate::sql::Row;

const SCHEMA: &str = include_str!("schema.sql");

/// Maximum wait for another process's write lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// An open SQLite file.
#[derive(Debug)]
pub(super) struct File {
    pub(super) prefix: String,
    connections: Arc<Connections>,
    writer: mpsc::Sender<QueuedCall>,
}

/// A routine call queued for the writer thread.
#[derive(Debug)]
struct QueuedCall {
    call: Call,
    response: oneshot::Sender<Response>,
}

type Response = Result<Vec<Row>, Error>;

impl File {
    /// Maximum number of queued calls, and of calls in one write transaction.
    const CALLS_MAX: usize = 64;

    pub(super) fn open(path: &Path, prefix: &str) -> Result<Self, Error> {
        let connections = Arc::new(Connections::open(path)?);
        let failed = |error| map_error(error, format!("cannot use the file {}", path.display()));
        connections.write(|open| {
            for part in [format::LOCKS, format::QUEUES] {
                let found = format::read(&open.connection, prefix, part).map_err(failed)?;
                part.1.check(path.display(), found.unwrap_or_default())?;
            }
            create_schema(&mut open.connection, prefix).map_err(failed)
        })?;
        let (writer, calls) = mpsc::channel(Self::CALLS_MAX);
        let (sync_queue, awaiting_sync) = std::sync::mpsc::sync_channel(Self::CALLS_MAX);
        let shared = connections.clone();
        let owned = prefix.to_owned();
        spawn(move || write_loop(&shared, &owned, calls, &sync_queue))?;
        spawn(move || sync_loop(&awaiting_sync))?;
        Ok(Self { prefix: prefix.to_owned(), connections, writer })
    }

    /// Runs a call in one transaction.
    pub(super) async fn call(self: &Arc<Self>, call: Call) -> Result<Vec<Row>, Error> {
        if let Err(error) = self.connections.check_not_replaced() {
            let is_about_lease = matches!(&call, Call::Locks(it) if routines::is_about_lease(it));
            return if is_about_lease { Ok(Vec::new()) } else { Err(error) };
        }
        if call.may_be_read_only() {
            let file = self.clone();
            let call = call.clone();
            let read = tokio::task::spawn_blocking(move || file.run_read_only(&call));
            if let Some(response) = read.await.map_err(|_| shutting_down_error())?? {
                return Ok(response);
            }
        }
        let (response, receiver) = oneshot::channel();
        self.writer.send(QueuedCall { call, response }).await.map_err(|_| shutting_down_error())?;
        receiver.await.map_err(|_| shutting_down_error())?
    }

    /// Runs a call that may be read-only. Returns `None` if something must be written first.
    pub(super) fn run_read_only(&self, call: &Call) -> Result<Option<Vec<Row>>, Error> {
        self.connections.read(|open| {
            let transaction = open.connection.transaction().map_err(query_error)?;
            call.run_if_read_only(&transaction, &self.prefix).map_err(query_error)
        })
    }

    /// Returns a value that changes when another connection commits. SQLite's `data_version` starts
    /// again with each connection.
    pub(super) fn data_version(&self) -> Result<(u64, i64), Error> {
        self.connections.read(|Open { connection, serial, .. }| {
            let version = connection.pragma_query_value(None, "data_version", |row| row.get(0));
            Ok((*serial, version.map_err(query_error)?))
        })
    }
}

/// Spawns a worker thread. The thread exits when its channel closes.
fn spawn(run: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let thread = std::thread::Builder::new().name("althing-sqlite".to_owned()).spawn(run);
    let failed = |error| Error::new(ErrorKind::Server, "cannot start a thread").with_source(error);
    thread.map(|_| ()).map_err(failed)
}

/// Runs queued calls in batches, one transaction each, until the channel closes.
///
/// SQLite does not sync here, because it would hold the write lock meanwhile, and a process paused
/// at that point would block all others. [`sync_loop`] syncs afterwards, and only for results that
/// must survive a machine crash. Leases need not survive one.
fn write_loop(
    connections: &Connections,
    prefix: &str,
    mut calls: mpsc::Receiver<QueuedCall>,
    sync_queue: &SyncSender<AwaitingSync>,
) {
    while let Some(first) = calls.blocking_recv() {
        let others = std::iter::from_fn(|| calls.try_recv().ok()).take(File::CALLS_MAX - 1);
        let batch: Vec<QueuedCall> = std::iter::once(first).chain(others).collect();
        let written = connections.write(|open| {
            Ok((write_batch(&mut open.connection, prefix, &batch)?, open.log.clone()))
        });
        let (responses, log) = match written {
            Ok(written) => written,
            Err(error) => {
                batch.into_iter().for_each(|call| drop(call.response.send(Err(error.clone()))));
                continue;
            }
        };
        for (call, response) in batch.into_iter().zip(responses) {
            // The caller may have been cancelled.
            if response.as_ref().is_ok_and(|rows| call.call.needs_sync(rows)) {
                let _ = sync_queue.send((call.response, response, log.clone()));
            } else {
                let _ = call.response.send(response);
            }
        }
    }
}

/// A response that is sent once the write-ahead log is synced, with its channel and that log.
type AwaitingSync = (oneshot::Sender<Response>, Response, Arc<fs::File>);

/// Syncs the write-ahead log once per batch of pending responses, then sends them.
fn sync_loop(awaiting_sync: &Receiver<AwaitingSync>) {
    let mut failed = None;
    while let Ok(first) = awaiting_sync.recv() {
        let batch: Vec<AwaitingSync> =
            std::iter::once(first).chain(awaiting_sync.try_iter()).collect();
        // A sync failure is permanent: a later sync can report success for the lost data.
        failed = failed.or_else(|| {
            let mut logs = batch.chunk_by(|one, other| Arc::ptr_eq(&one.2, &other.2));
            let error = logs.find_map(|same| same[0].2.sync_data().err())?;
            let message = format!("cannot sync the write-ahead log to disk: {error}");
            let hint = "check the disk, then connect again";
            Some(Error::new(ErrorKind::Server, message).with_hint(hint).with_source(error))
        });
        for (sender, response, _) in batch {
            let _ = sender.send(failed.clone().map_or(response, Err));
        }
    }
}

/// Runs calls in one transaction and returns the result of each. A failing call is rolled back
/// alone.
fn write_batch(
    connection: &mut Connection,
    prefix: &str,
    calls: &[QueuedCall],
) -> Result<Vec<Response>, Error> {
    let behavior = TransactionBehavior::Immediate;
    let mut transaction = connection.transaction_with_behavior(behavior).map_err(query_error)?;
    Tables { connection: &transaction, prefix }.delete_expired_rows().map_err(query_error)?;
    let mut responses = Vec::new();
    for QueuedCall { call, .. } in calls {
        let response = write_one(&mut transaction, prefix, call).map_err(query_error);
        // On a full disk SQLite rolls back the whole transaction, and the next call would run
        // outside it.
        if transaction.is_autocommit()
            && let Err(error) = response
        {
            return Err(error);
        }
        responses.push(response);
    }
    transaction.commit().map_err(|error| {
        if error.sqlite_error_code() == Some(ErrorCode::DiskFull) {
            return query_error(error);
        }
        let message = format!("the outcome of the SQLite commit is unknown: {error}");
        Error::new(ErrorKind::Unknown, message).with_source(error)
    })?;
    Ok(responses)
}

fn write_one(
    transaction: &mut Transaction<'_>,
    prefix: &str,
    call: &Call,
) -> rusqlite::Result<Vec<Row>> {
    let savepoint = transaction.savepoint()?;
    let response = call.run(&savepoint, prefix)?;
    savepoint.commit().map(|()| response)
}

pub(super) fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open(path)?;
    connection.busy_handler(Some(busy_handler))?;
    connection.set_prepared_statement_cache_capacity(64);
    // Changing the journal mode needs an exclusive lock and bypasses the busy handler.
    let start = Instant::now();
    loop {
        let mode = connection
            .pragma_update_and_check(None, "journal_mode", "wal", |row| row.get::<_, String>(0));
        match mode {
            Err(error) if is_busy(&error) && start.elapsed() < BUSY_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(5));
            }
            other => break other.map(|_| ())?,
        }
    }
    connection.pragma_update(None, "synchronous", "normal")?;
    // On macOS, only this makes the disk store the pages before their log is overwritten.
    connection.pragma_update(None, "checkpoint_fullfsync", true)?;
    // The savepoint of a large batch would otherwise copy its pages to a temporary file.
    connection.pragma_update(None, "temp_store", "memory")?;
    connection.pragma_update(None, "foreign_keys", true)?;
    Ok(connection)
}

/// SQLite's busy handler. Backs off gradually, because most writes finish within milliseconds.
fn busy_handler(times: i32) -> bool {
    const SLEEP_MAX_US: u64 = 5_000;
    let pause = Duration::from_micros(200 * (1 + times.unsigned_abs() as u64)).as_micros();
    let pause = u64::try_from(pause).unwrap_or(SLEEP_MAX_US).min(SLEEP_MAX_US);
    std::thread::sleep(Duration::from_micros(rand::random_range(pause / 2..pause)));
    times.unsigned_abs() < (BUSY_TIMEOUT.as_micros() as u64 / SLEEP_MAX_US) as u32
}

/// Takes no write lock if nothing is missing, because the caller can have a transaction open.
fn create_schema(connection: &mut Connection, prefix: &str) -> rusqlite::Result<()> {
    if changes_nothing(connection, || create_missing(connection, prefix))? {
        return Ok(());
    }
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    create_missing(&transaction, prefix)?;
    transaction.commit()
}

fn create_missing(connection: &Connection, prefix: &str) -> rusqlite::Result<()> {
    connection.execute_batch(&SCHEMA.replace("{prefix}", prefix))?;
    if format::read(connection, prefix, format::LOCKS)?.is_none() {
        format::write(connection, prefix, format::LOCKS)?;
    }
    if connection.prepare(&format!("SELECT * FROM {prefix}_numbers"))?.exists([])? {
        return Ok(());
    }
    // Tokens start at the current time, so they keep increasing even if the tables are dropped.
    let now = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";
    connection.execute_batch(&format!("INSERT INTO {prefix}_numbers SELECT {now}"))
}

/// Returns whether `change` succeeds on a connection that may not write.
pub(super) fn changes_nothing(
    connection: &Connection,
    change: impl FnOnce() -> rusqlite::Result<()>,
) -> rusqlite::Result<bool> {
    connection.pragma_update(None, "query_only", true)?;
    let has_succeeded = change().is_ok();
    connection.pragma_update(None, "query_only", false).map(|()| has_succeeded)
}

fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

/// Maps an SQLite error. The operation had no effect.
pub(super) fn query_error(error: rusqlite::Error) -> Error {
    let message = format!("SQLite error: {error}");
    map_error(error, message)
}

/// Builds an error with `message`, and with the kind and hint that fit the SQLite error.
pub(super) fn map_error(error: rusqlite::Error, message: String) -> Error {
    let (kind, hint) = match error.sqlite_error_code() {
        _ if is_busy(&error) => (
            ErrorKind::Unreachable,
            "end the long transaction that this program or another one has open on the file",
        ),
        Some(ErrorCode::PermissionDenied | ErrorCode::ReadOnly | ErrorCode::CannotOpen) => {
            (ErrorKind::Denied, "this process needs write permission for the file and its folder")
        }
        Some(ErrorCode::DiskFull) => (ErrorKind::Server, "free disk space"),
        // The hint advises recovery, because the file can also hold the application's tables.
        Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => (
            ErrorKind::Server,
            "check the path; if the database is damaged, stop its programs, copy it with its \
             `-wal` file, and run `.recover` of `sqlite3` on the copy",
        ),
        _ => return Error::new(ErrorKind::Server, message).with_source(error),
    };
    let is_full = error.sqlite_error_code() == Some(ErrorCode::DiskFull);
    Error::new(kind, message).with_hint(hint).with_full(is_full).with_source(error)
}

/// Returns the error for a call whose worker thread or runtime has stopped.
pub(super) fn shutting_down_error() -> Error {
    Error::new(ErrorKind::Unknown, "the process is shutting down")
}

/// Returns whether the file is on a known network file system.
pub(super) fn is_on_network_fs(path: &Path) -> bool {
    disk::location(path).is_ok_and(|found| found == Location::Network)
}

#[test]
fn a_checkpoint_flushes_the_cache_of_the_disk() {
    let connection = connect(Path::new(":memory:")).expect("it opens");
    let is_set = connection.pragma_query_value(None, "checkpoint_fullfsync", |row| row.get(0));
    assert_eq!(is_set, Ok(true));
}
