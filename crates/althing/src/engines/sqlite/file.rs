use std::fs;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior};
use tokio::sync::{mpsc, oneshot};

use super::identity::Identity;
use super::routines;
use crate::engines::sql::{Row, Value};
use crate::{Error, ErrorKind};

const SCHEMA: &str = include_str!("schema.sql");

/// How long a writer waits for others.
const PATIENCE: Duration = Duration::from_secs(5);

/// A file, opened twice: so that who reads does not wait for who writes.
#[derive(Debug)]
pub(super) struct File {
    prefix: String,
    identity: Identity,
    reader: Mutex<Connection>,
    writer: mpsc::Sender<Call>,
}

/// A routine to be run by the thread that writes.
#[derive(Debug)]
struct Call {
    routine: &'static str,
    arguments: Vec<Value>,
    answer: oneshot::Sender<Answer>,
}

type Answer = Result<Vec<Row>, Error>;

impl File {
    /// How many calls wait at most, and are written at once.
    const CALLS_MAX: usize = 64;

    pub(super) fn open(path: &Path, prefix: &str) -> Result<Self, Error> {
        let failed = |error| {
            let found = failure(error);
            let message = format!("cannot use the file {}: {found}", path.display());
            Error::new(found.kind(), message).with_source(found)
        };
        let open = || connect(path).map_err(failed);
        let (reader, mut connection) = (Mutex::new(open()?), open()?);
        make(&mut connection, prefix).map_err(failed)?;
        let log = log(&connection).map_err(|error| {
            let message = format!("cannot open the write-ahead log of {}", path.display());
            Error::new(ErrorKind::Denied, message).with_source(error)
        })?;
        let identity = Identity::of(path, connection.path().expect("it is a file"));
        let identity = identity.map_err(|error| {
            let message = format!("the file {} disappeared while it was opened", path.display());
            Error::new(ErrorKind::Server, message).with_source(error)
        })?;
        let (writer, calls) = mpsc::channel(Self::CALLS_MAX);
        let (keeper, kept) = std::sync::mpsc::sync_channel(Self::CALLS_MAX);
        let owned = prefix.to_owned();
        spawn(move || write(connection, &owned, calls, &keeper))?;
        spawn(move || keep(&log, &kept))?;
        Ok(Self { prefix: prefix.to_owned(), identity, reader, writer })
    }

    /// Does what a routine does, in one transaction.
    pub(super) async fn call(
        self: &Arc<Self>,
        routine: &'static str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        if let Err(error) = self.identity.check() {
            // An empty result says that the lease or the claim no longer exists.
            let is_about_lease = ["renew", "revoke", "look", "leave", "say"].contains(&routine);
            return if is_about_lease { Ok(Vec::new()) } else { Err(error) };
        }
        let arguments = arguments.to_vec();
        if routines::only_reads(routine) {
            let (file, arguments) = (self.clone(), arguments.clone());
            let read = tokio::task::spawn_blocking(move || file.read(routine, &arguments));
            if let Some(answer) = read.await.map_err(|_| ending())?? {
                return Ok(answer);
            }
        }
        let (answer, answered) = oneshot::channel();
        let call = Call { routine, arguments, answer };
        self.writer.send(call).await.map_err(|_| ending())?;
        answered.await.map_err(|_| ending())?
    }

    /// Does what a routine does that only reads; nothing where something is over and has to be
    /// removed before.
    pub(super) fn read(
        &self,
        routine: &'static str,
        arguments: &[Value],
    ) -> Result<Option<Vec<Row>>, Error> {
        let mut reader = self.reader();
        let transaction = reader.transaction().map_err(failure)?;
        if routines::is_anything_over(&transaction, &self.prefix).map_err(failure)? {
            return Ok(None);
        }
        let answer = routines::run(&transaction, &self.prefix, routine, arguments);
        answer.map(Some).map_err(failure)
    }

    /// A number that changes when the file does.
    pub(super) fn version(&self) -> Result<i64, Error> {
        let version = self.reader().pragma_query_value(None, "data_version", |row| row.get(0));
        version.map_err(failure)
    }

    fn reader(&self) -> MutexGuard<'_, Connection> {
        self.reader.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Begins a thread, which ends with what it is asked by.
fn spawn(run: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let thread = std::thread::Builder::new().name("althing-sqlite".to_owned()).spawn(run);
    let failed = |error| Error::new(ErrorKind::Server, "cannot start a thread").with_source(error);
    thread.map(|_| ()).map_err(failed)
}

/// Writes what is asked for, until nobody can ask any more. What comes meanwhile is written
/// together.
///
/// SQLite itself does not wait for the disk here, for it would do so while it keeps all others from
/// writing, and one that is stopped in that moment would stop them too. [`keep`] waits afterwards,
/// and only for what must survive a crash of the machine: nobody holds a lease after that.
fn write(
    mut connection: Connection,
    prefix: &str,
    mut calls: mpsc::Receiver<Call>,
    keeper: &SyncSender<Kept>,
) {
    while let Some(first) = calls.blocking_recv() {
        let others = std::iter::from_fn(|| calls.try_recv().ok()).take(File::CALLS_MAX - 1);
        let together: Vec<Call> = std::iter::once(first).chain(others).collect();
        let answers = write_together(&mut connection, prefix, &together);
        for (position, call) in together.into_iter().enumerate() {
            let answer = match &answers {
                Ok(answers) => answers[position].clone(),
                Err(error) => Err(error.clone()),
            };
            let has_given = answer.as_ref().is_ok_and(|rows| !rows.is_empty());
            // Whoever asked may have gone away.
            if has_given && routines::is_kept(call.routine) {
                let _ = keeper.send((call.answer, answer));
            } else {
                let _ = call.answer.send(answer);
            }
        }
    }
}

/// An answer that is given when the disk has what it says, and to whom.
type Kept = (oneshot::Sender<Answer>, Answer);

/// Waits for the disk, once for all who wait for it.
fn keep(log: &fs::File, kept: &Receiver<Kept>) {
    let mut failed = None;
    while let Ok(first) = kept.recv() {
        let together: Vec<Kept> = std::iter::once(first).chain(kept.try_iter()).collect();
        // What a disk has failed to write once it may call written the next time.
        failed = failed.or_else(|| {
            let error = log.sync_data().err()?;
            let message = format!("cannot sync the write-ahead log to disk: {error}");
            let hint = "check the disk, then connect again";
            Some(Error::new(ErrorKind::Server, message).with_hint(hint).with_source(error))
        });
        for (whoever, answer) in together {
            let _ = whoever.send(failed.clone().map_or(answer, Err));
        }
    }
}

/// The answer to each call. All of them are done or none, but for one that fails by itself.
fn write_together(
    connection: &mut Connection,
    prefix: &str,
    calls: &[Call],
) -> Result<Vec<Answer>, Error> {
    let behavior = TransactionBehavior::Immediate;
    let mut transaction = connection.transaction_with_behavior(behavior).map_err(failure)?;
    routines::end_what_is_over(&transaction, prefix).map_err(failure)?;
    let mut answers = Vec::new();
    for call in calls {
        let answer = write_one(&mut transaction, prefix, call).map_err(failure);
        // Where the disk is full, SQLite gives up all of a transaction by itself, and would do the
        // next call without one.
        if transaction.is_autocommit()
            && let Err(error) = answer
        {
            return Err(error);
        }
        answers.push(answer);
    }
    transaction.commit().map_err(|error| {
        if error.sqlite_error_code() == Some(ErrorCode::DiskFull) {
            return failure(error);
        }
        let message = format!("the outcome of the SQLite commit is unknown: {error}");
        Error::new(ErrorKind::Unknown, message).with_source(error)
    })?;
    Ok(answers)
}

fn write_one(
    transaction: &mut Transaction<'_>,
    prefix: &str,
    call: &Call,
) -> rusqlite::Result<Vec<Row>> {
    let savepoint = transaction.savepoint()?;
    let answer = routines::run(&savepoint, prefix, call.routine, &call.arguments)?;
    savepoint.commit().map(|()| answer)
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open(path)?;
    connection.busy_handler(Some(wait_for_others))?;
    connection.set_prepared_statement_cache_capacity(64);
    // Whoever changes the mode has to be alone, and is not made to wait.
    let start = Instant::now();
    loop {
        let mode = connection
            .pragma_update_and_check(None, "journal_mode", "wal", |row| row.get::<_, String>(0));
        match mode {
            Err(error) if is_busy(&error) && start.elapsed() < PATIENCE => {
                std::thread::sleep(Duration::from_millis(5));
            }
            other => break other.map(|_| ())?,
        }
    }
    connection.pragma_update(None, "synchronous", "normal")?;
    connection.pragma_update(None, "foreign_keys", true)?;
    Ok(connection)
}

/// The log that SQLite writes to before the file itself. It is there as long as somebody has the
/// file open, and no lock is on it that would go when we close it.
fn log(connection: &Connection) -> std::io::Result<fs::File> {
    let path = connection.path().expect("it is a file");
    let log = fs::File::options().read(true).write(true).open(format!("{path}-wal"))?;
    // Where it is new, its folder has to know it after a crash too.
    if let Some(folder) = Path::new(path).parent() {
        fs::File::open(folder)?.sync_all()?;
    }
    Ok(log)
}

/// Waits a little longer each time: most of those who write are done after a few milliseconds.
fn wait_for_others(times: i32) -> bool {
    const PAUSE_MAX: u64 = 5_000;
    let pause = Duration::from_micros(200 * (1 + times.unsigned_abs() as u64)).as_micros();
    let pause = u64::try_from(pause).unwrap_or(PAUSE_MAX).min(PAUSE_MAX);
    std::thread::sleep(Duration::from_micros(rand::random_range(pause / 2..pause)));
    times.unsigned_abs() < (PATIENCE.as_micros() as u64 / PAUSE_MAX) as u32
}

fn make(connection: &mut Connection, prefix: &str) -> rusqlite::Result<()> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    transaction.execute_batch(&SCHEMA.replace("{prefix}", prefix))?;
    transaction.commit()
}

fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

/// What an error of SQLite means. Nothing was done.
fn failure(error: rusqlite::Error) -> Error {
    let (kind, hint) = match error.sqlite_error_code() {
        _ if is_busy(&error) => {
            (ErrorKind::Unreachable, "another process holds the file's write lock for too long")
        }
        Some(ErrorCode::PermissionDenied | ErrorCode::ReadOnly | ErrorCode::CannotOpen) => {
            (ErrorKind::Denied, "this process needs write permission for the file and its folder")
        }
        Some(ErrorCode::DiskFull) => (ErrorKind::Server, "make room on the disk"),
        Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => {
            (ErrorKind::Server, "move the file away; Althing then creates a new one")
        }
        _ => {
            return Error::new(ErrorKind::Server, format!("SQLite error: {error}"))
                .with_source(error);
        }
    };
    Error::new(kind, format!("SQLite error: {error}")).with_hint(hint).with_source(error)
}

/// What would have answered is gone.
pub(super) fn ending() -> Error {
    Error::new(ErrorKind::Unknown, "the process is shutting down")
}

/// Whether a file is on another machine, as far as the system tells.
pub(super) fn is_on_network(path: &Path) -> bool {
    /// NFS, SMB of three ages, 9P, AFS, Ceph, Lustre, GFS2, OCFS2, Coda and NCP, as Linux numbers
    /// them. FUSE is missing because it serves local file systems too.
    const NETWORK: [u32; 12] = [
        0x6969,
        0x517b,
        0xff53_4d42,
        0xfe53_4d42,
        0x0102_1997,
        0x5346_414f,
        0x00c3_6400,
        0x0bd0_0bd0,
        0x0116_1970,
        0x7461_636f,
        0x7375_7245,
        0x564c,
    ];
    #[cfg(target_os = "linux")]
    let is_on_network =
        rustix::fs::statfs(path).is_ok_and(|found| NETWORK.contains(&(found.f_type as u32)));
    #[cfg(not(target_os = "linux"))]
    let is_on_network = {
        let _ = (path, NETWORK);
        false
    };
    is_on_network
}
