//! A decision log in PostgreSQL or MySQL, which several running managers share.
//!
//! Each manager adds a row for its *run*, the middle part of its transaction IDs, and renews it. A
//! reader deletes the runs that have expired, which fences them, and recovers their transactions.
//! The clock only chooses that moment. Safety rests on these invariants:
//!
//! - A run has its row before its first transaction begins, and a deleted row never returns.
//! - A decision is inserted only while the row of its run exists and is locked. So a snapshot that
//!   lacks a run has every decision of that run which is not finished.
//! - Every read also writes. It therefore fails on a standby, and what it has seen is durable.
//!
//! A last agent needs none of this: its own database arbitrates between commit and abort marker.

mod databases;
mod session;
mod statements;

use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use databases::DatabaseSetHash;
use session::Session;
use statements::Statements;

use super::writer::{BatchWriter, EntryStore, Failure, invalid_entry_error, parse_entry};
use super::{BranchDatabases, DecisionLog, UnfinishedTransactions};
use crate::transaction::active::{ActiveNumbers, ActiveTransactions};
use crate::transaction::database::validate_database_name;
use crate::transaction::{Connection, Dialect, TransactionId};

/// Maximum expired runs that one read deletes.
const FENCED_RUNS_PER_READ_MAX: usize = 100;
const RENEWALS_PER_LEASE: u32 = 4;

/// Stores decisions as rows of the table `althing_decisions`.
pub(super) struct SqlLog {
    run_writer: Arc<RunWriter>,
    writer: BatchWriter,
    /// Reads have their own connection, so that they delay neither commits nor renewals.
    reader: Session,
}

/// Writes the run and the decisions of one manager.
struct RunWriter {
    log_id: u64,
    databases: DatabaseSetHash,
    statements: Statements,
    session: Session,
    active: Arc<Mutex<ActiveTransactions>>,
}

impl SqlLog {
    /// Opens the log, and gives `active` a run in it.
    pub(super) async fn open<C: Connection, D, F>(
        mut url: EngineUrl,
        connector: impl FnOnce(&mut EngineUrl) -> Result<D, Error>,
        active: Arc<Mutex<ActiveTransactions>>,
        names: &[&str],
    ) -> Result<Self, Error>
    where
        D: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Result<C, Error>> + Send + 'static,
    {
        let name = take_log_name_option(&mut url)?;
        let lease = take_lease_option(&mut url)?;
        let statements = Statements { is_postgres: C::DIALECT == Dialect::Postgres, name, lease };

        let dial = Arc::new(connector(&mut url)?);
        let session = Session::new(dial.clone());
        check_server(&session, C::DIALECT).await?;
        let log_id = find_or_create_log(&session, &statements).await?;

        let databases = DatabaseSetHash::new(names);
        session.run_with_retry(&statements.register_databases(databases, names)).await?;

        let run_writer = Arc::new(RunWriter { log_id, databases, statements, session, active });
        run_writer.renew_or_start_run().await?;
        althing_spawn::task(renew_periodically(
            Arc::downgrade(&run_writer),
            lease / RENEWALS_PER_LEASE,
        ));
        Ok(Self {
            writer: BatchWriter::spawn(run_writer.clone()),
            run_writer,
            reader: Session::new(dial),
        })
    }

    /// Returns one snapshot of the log, and the runs of other managers that have expired in it.
    async fn read_snapshot(&self) -> Result<(UnfinishedTransactions, Vec<u64>), Error> {
        let RunWriter { log_id, statements, active, .. } = &*self.run_writer;
        let own_run = active.lock().run;
        let mut unfinished = UnfinishedTransactions::default();
        let mut expired = Vec::new();
        let mut is_same_log = false;

        for row in self.reader.run_with_retry(&statements.touch_and_select_all()).await? {
            let [kind, id, content, state] = &row[..] else {
                return Err(invalid_entry_error(&row.join(" ")));
            };
            match kind.as_str() {
                "log" => is_same_log = parse_id(content)? == *log_id,
                "commit" => unfinished.committed.extend([parse_entry(id, content)?]),
                "bound" | "database" => {}
                "run" if parse_id(id)? == own_run => {}
                "run" => {
                    let run = parse_id(id)?;
                    let progress =
                        ActiveNumbers::parse(content).ok_or_else(|| invalid_entry_error(id));
                    unfinished.other_runs.insert(run, progress?);
                    expired.extend((state == "expired").then_some(run));
                }
                _ => return Err(invalid_entry_error(id)),
            }
        }
        if is_same_log { Ok((unfinished, expired)) } else { Err(log_replaced_error()) }
    }
}

althing_engine_api::debug_fields!(SqlLog, run_writer);
althing_engine_api::debug_fields!(RunWriter, log_id, statements);

#[async_trait]
#[prove_send_once]
impl DecisionLog for SqlLog {
    fn log_id(&self) -> u64 {
        self.run_writer.log_id
    }

    async fn commit(&self, id: TransactionId, databases: BranchDatabases) -> Result<(), Error> {
        self.writer.commit(id, databases).await
    }

    fn end(&self, id: TransactionId) {
        self.writer.end(id);
    }

    fn is_shared(&self) -> bool {
        true
    }

    async fn binding(&self, name: &str) -> Result<Option<String>, Error> {
        let select = self.run_writer.statements.find_binding(name);
        Ok(self.reader.run_with_retry(&select).await?.concat().pop())
    }

    async fn bind(&self, name: &str, token: &str) -> Result<(), Error> {
        self.reader
            .run_with_retry(&self.run_writer.statements.bind_database(name, token))
            .await
            .map(drop)
    }

    async fn unfinished(&self) -> Result<UnfinishedTransactions, Error> {
        self.writer.flush().await?;
        let (unfinished, mut expired) = self.read_snapshot().await?;
        if expired.is_empty() {
            return Ok(unfinished);
        }

        expired.truncate(FENCED_RUNS_PER_READ_MAX);
        self.reader
            .run_with_retry(&self.run_writer.statements.delete_expired_runs(&expired))
            .await?;
        // Those runs could commit until they were fenced.
        Ok(self.read_snapshot().await?.0)
    }

    async fn possible_databases(&self, id: TransactionId) -> Result<Vec<String>, Error> {
        let select = self.run_writer.statements.select_databases(DatabaseSetHash::of_run(id.run));
        Ok(self.reader.run_with_retry(&select).await?.concat())
    }
}

impl RunWriter {
    /// Renews the current run, or starts a new one if it has no row.
    async fn renew_or_start_run(&self) -> Result<(), Error> {
        let run = self.active.lock().run;
        let renew = self.statements.renew_run(run, &self.active.lock().active_numbers(run));
        if !self.session.run_with_retry(&renew).await?.is_empty() {
            return Ok(());
        }

        // Each attempt takes a new ID, or a delayed request could revive a fenced run.
        let new_run = self.databases.new_run();
        let start = self.statements.start_run(self.log_id, new_run);
        if self.session.run(&start).await.map_err(Failure::into_error)?.is_empty() {
            return Err(log_replaced_error());
        }

        let mut active = self.active.lock();
        // If a concurrent call was first, its run may have transactions. This one expires unused.
        if active.run == run {
            active.run = new_run;
        }
        Ok(())
    }
}

#[async_trait]
#[prove_send_once]
impl EntryStore for RunWriter {
    const BATCH_MAX: usize = 256;

    async fn write(&self, run: u64, entries: &[(String, String)]) -> Result<(), Failure> {
        if !self.session.run(&self.statements.insert_decisions(run, entries)).await?.is_empty() {
            return Ok(());
        }
        let message = "this coordinator has lost its lease in the decision log";
        // The caller's next transaction needs the new run at once.
        Err(Failure::Fenced(match self.renew_or_start_run().await {
            Ok(()) => Error::new(ErrorKind::Aborted, message).with_hint("retry the transaction"),
            Err(error) => Error::new(ErrorKind::Aborted, format!("{message}: {error}")),
        }))
    }

    async fn delete(&self, keys: &[String]) -> Result<(), Error> {
        self.session
            .run(&self.statements.delete_decisions(keys))
            .await
            .map(drop)
            .map_err(Failure::into_error)
    }
}

async fn renew_periodically(run_writer: Weak<RunWriter>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(run_writer) = run_writer.upgrade() else { return };
        if let Err(error) = run_writer.renew_or_start_run().await {
            logging::warn!(%error, "cannot renew the lease in the decision log");
        }
    }
}

// Neither option's error repeats the value, which can be part of a password that is not escaped.
fn take_log_name_option(url: &mut EngineUrl) -> Result<String, Error> {
    validate_database_name(url.take("log").as_deref().unwrap_or("default")).map_err(|error| {
        Error::new(ErrorKind::Input, "invalid value for the URL option `log`")
            .with_hint(error.next_step().unwrap_or_default().to_owned())
    })
}

fn take_lease_option(url: &mut EngineUrl) -> Result<Duration, Error> {
    match url.take("lease_seconds").map_or(Ok(10), |seconds| seconds.parse()) {
        Ok(seconds @ 1..=3600) => Ok(Duration::from_secs(seconds)),
        _ => Err(Error::new(ErrorKind::Input, "invalid value for the URL option `lease_seconds`")
            .with_hint("use a whole number from 1 to 3600")),
    }
}

async fn check_server(session: &Session, dialect: Dialect) -> Result<(), Error> {
    // A MySQL replica lets a privileged user write, which would fork the log.
    if !session.run_with_retry(dialect.is_replica_sql()).await?.is_empty() {
        return Err(Error::new(ErrorKind::Server, "the server of the decision log is read-only")
            .with_hint("use the URL of the primary"));
    }

    let settings = session.run_with_retry(dialect.list_non_durable_settings_sql()).await?.concat();
    if !settings.is_empty() {
        logging::warn!(
            "the server of the decision log does not sync commits to disk ({}): a machine crash \
             can undo a transaction that was reported as committed",
            settings.join(", ")
        );
    }
    Ok(())
}

/// Returns the ID of the log. Creates the table and the log if they are missing.
async fn find_or_create_log(session: &Session, statements: &Statements) -> Result<u64, Error> {
    let identify = statements.set_and_select_log_id(rand::random());
    // A user who may not create tables can still use an existing one.
    let mut rows = session.run(&identify).await;
    if matches!(rows, Err(Failure::Refused(_))) {
        // Creation fails if another manager creates the table concurrently.
        let created =
            session.run(&statements.in_durable_transaction(&statements.create_table())).await;
        rows = session.run(&identify).await;
        if let (Err(Failure::Refused(error)), Err(_)) = (&rows, created) {
            return Err(error.clone().with_hint(format!(
                "run this as the database owner, and grant SELECT, INSERT, UPDATE and DELETE on \
                 the table: {}",
                statements.create_table()
            )));
        }
    }
    parse_id(&rows.map_err(Failure::into_error)?.concat().concat())
}

fn parse_id(text: &str) -> Result<u64, Error> {
    u64::from_str_radix(text, 16).map_err(|_| invalid_entry_error(text))
}

fn log_replaced_error() -> Error {
    Error::new(ErrorKind::Server, "the decision log was deleted or replaced")
        .with_hint("check what is prepared with `althing txn orphans`, and restart the program")
}
