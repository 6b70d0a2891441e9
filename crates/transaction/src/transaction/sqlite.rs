//! SQLite as a participant. It cannot prepare, so it acts as the last agent.

use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_engines_sql::sqlite::path_of;
use althing_macros::compile_once;
use async_trait::async_trait;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::types::ValueRef;
use rusqlite::{Batch, Connection as File, ErrorCode, Statement};

use super::connection::{Connection, StatementError};
use super::database::Database;
use super::dialect::Dialect;

/// A SQLite database file.
pub type Sqlite = Database<SqliteConnection>;

impl Sqlite {
    /// Opens or creates the file of a URL such as `sqlite:/var/lib/app/app.db`. See
    /// [`Database::open`] for the rules on `name`.
    ///
    /// # Errors
    /// The URL is invalid, or [`Database::open`] fails.
    #[compile_once]
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        /// Maximum idle connections. Few are needed, because only one can write at a time.
        const IDLE_MAX: usize = 4;
        let url: EngineUrl = url.parse()?;
        url.finish()?;
        let path = path_of(&url)?;

        let dial = move || {
            let path = path.clone();
            Box::pin(async move {
                let opened = althing_spawn::blocking_task(move || {
                    File::open(&path).map(SqliteConnection::from).map_err(|error| {
                        let message = format!("cannot open the SQLite file {path}: {error}");
                        Error::new(ErrorKind::Unreachable, message).with_source(error)
                    })
                });
                opened.await.unwrap_or_else(|_| {
                    Err(Error::new(ErrorKind::Unreachable, "the program is shutting down"))
                })
            }) as _
        };
        Self::open(name, IDLE_MAX, dial).await
    }
}

/// A connection to a SQLite file.
///
/// A read-write branch holds the file's write lock until it ends, so begin it last.
#[derive(Debug)]
pub struct SqliteConnection(Mutex<Option<File>>);

impl From<File> for SqliteConnection {
    fn from(file: File) -> Self {
        Self(Mutex::new(Some(file)))
    }
}

impl SqliteConnection {
    /// Returns the `rusqlite` connection. Its methods block the thread.
    ///
    /// # Panics
    /// If a call of [`Connection::run`] on this connection was cancelled, which closes it.
    pub fn file(&mut self) -> &mut File {
        let slot = self.0.get_mut();
        slot.as_mut().expect("no call of `run` was cancelled")
    }
}

#[async_trait]
impl Connection for SqliteConnection {
    const DIALECT: Dialect = Dialect::Sqlite;

    async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
        let gone = || StatementError { code: None, message: "the file was closed".to_owned() };
        // If this future is cancelled, the file is closed, which rolls back its transaction.
        let file = self.0.lock().take().ok_or_else(gone)?;

        let statements = statements.to_owned();
        let ran = althing_spawn::blocking_task(move || {
            let rows = run_statements(&file, &statements);
            (file, rows)
        });

        let (file, rows) = ran.await.map_err(|_| gone())?;
        *self.0.lock() = Some(file);
        rows.map_err(|error| statement_error(&error))
    }

    fn is_closed(&self) -> bool {
        self.0.lock().is_none()
    }
}

fn run_statements(file: &File, statements: &str) -> rusqlite::Result<Vec<Vec<String>>> {
    let mut rows = Vec::new();
    let mut batch = Batch::new(file, statements);
    while let Some(mut statement) = batch.next()? {
        let found = query_rows(&mut statement)?;
        if !found.is_empty() {
            rows = found;
        }
    }
    Ok(rows)
}

fn query_rows(statement: &mut Statement<'_>) -> rusqlite::Result<Vec<Vec<String>>> {
    let columns = statement.column_count();
    let mut found = Vec::new();
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let texts = (0..columns).map(|column| row.get_ref(column).map(value_to_string));
        found.push(texts.collect::<rusqlite::Result<_>>()?);
    }
    Ok(found)
}

fn value_to_string(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => String::new(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => number.to_string(),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
            String::from_utf8_lossy(bytes).into_owned()
        }
    }
}

fn statement_error(error: &rusqlite::Error) -> StatementError {
    let code = match error.sqlite_error() {
        // After an I/O error the write may still have reached the disk.
        Some(error) if error.code == ErrorCode::SystemIoFailure => None,
        // The code is a plain integer in rusqlite 0.43.
        Some(error) => Some((i32::from(error.extended_code) & 0xff).to_string()),
        None => Some(rusqlite::ffi::SQLITE_ERROR.to_string()),
    };
    StatementError { code, message: error.to_string() }
}
