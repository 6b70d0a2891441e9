//! A SQL database that takes part in transactions: connection pool, setup and recovery queries.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_client::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::connection::{
    Connection, DiscardOnDrop, StatementError, check_in_sync, run_autocommitted,
};
use super::dialect::{DELETE_BATCH_SIZE, Dialect, SQLSTATE_NO_PRIVILEGE, select_owning_role_sql};
use super::id::{BranchId, TransactionId};
use super::overdue::{OverdueStatements, REQUEST_TIMEOUT};

/// A SQL database that takes part in transactions. Clones share its connection pool.
pub struct Database<C>(pub(super) Arc<DatabaseState<C>>);

/// The shared state of a [`Database`].
pub(super) struct DatabaseState<C> {
    name: String,
    dial: ConnectionFactory<C>,
    /// Up to `idle_max` idle connections, each with the time it was returned.
    idle: Mutex<Vec<(C, Instant)>>,
    idle_max: usize,
    capabilities: Capabilities,
    non_durable: Vec<String>,
    pub(super) overdue: OverdueStatements,
}

/// Features of a database and its sessions, detected when it is opened.
#[derive(Clone, Copy, Debug, Default)]
struct Capabilities {
    /// Whether the database supports prepared transactions.
    can_prepare: bool,
    /// Whether sessions are exclusive to Althing and read-only outside explicit transactions. Such
    /// a session keeps its prepared statements. `BEGIN` can also be pipelined: if it fails, the
    /// statements after it cannot write.
    is_dedicated: bool,
}

/// Opens a connection or takes one from the application's pool.
type ConnectionFactory<C> = Box<dyn Fn() -> BoxFuture<'static, Result<C, Error>> + Send + Sync>;

/// The pauses in milliseconds while a killed session ends. After the last, a later sweep succeeds.
const KILL_POLL_PAUSES_MS: [u64; 3] = [250, 750, 3000];

/// A connection used within this time is assumed to be alive.
const ASSUME_ALIVE_FOR: Duration = Duration::from_secs(1);

impl<C> Clone for Database<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C> fmt::Debug for Database<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(&self.0.name).finish()
    }
}

impl<C: Connection> Database<C> {
    /// Opens a database with a custom connection factory.
    ///
    /// `name` has 1 to 24 characters of a-z, 0-9, `_` and `-`. It is stored in decision logs and
    /// branch names, so it must be unique and must never change. `dial` opens a connection or takes
    /// one from a pool. Up to `idle_max` idle connections are kept.
    ///
    /// Creates the table `althing_transactions` if it is missing.
    ///
    /// SQLite cannot prepare transactions, and neither can PostgreSQL if
    /// `max_prepared_transactions` is 0. Such a database acts as the last agent, so a transaction
    /// can write to only one of them.
    ///
    /// # Errors
    /// The name is invalid, the database is unreachable, or the user lacks a privilege.
    pub async fn open(
        name: &str,
        idle_max: usize,
        dial: impl Fn() -> BoxFuture<'static, Result<C, Error>> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let name = validate_database_name(name)?;
        let dial = Box::new(dial);
        let idle = Mutex::default();
        let capabilities = Capabilities::default();
        let non_durable = Vec::new();
        let mut inner = DatabaseState {
            name,
            dial,
            idle,
            idle_max,
            capabilities,
            non_durable,
            overdue: OverdueStatements::default(),
        };
        (inner.capabilities, inner.non_durable) = inner.create_table_and_probe().await?;

        if !inner.non_durable.is_empty() {
            let name = &inner.name;
            let settings = inner.non_durable.join(", ");
            logging::warn!(
                "{name} does not sync commits to disk ({settings}): a machine crash can undo \
                 its branch of a transaction while the other branches stay committed"
            );
        }
        Ok(Self(Arc::new(inner)))
    }
}

impl<C: Connection> Database<C> {
    /// Returns the name given when the database was opened.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the server settings that let a machine crash undo a prepared or committed branch:
    /// `fsync` in PostgreSQL, `innodb_flush_log_at_trx_commit` and `sync_binlog` in MySQL. Such a
    /// crash breaks atomicity. Opening the database also logs them as a warning.
    pub fn non_durable_settings(&self) -> &[String] {
        &self.0.non_durable
    }

    /// Lists all prepared transactions in the database, including those of other programs.
    ///
    /// # Errors
    /// The database is unreachable.
    pub async fn prepared(&self) -> Result<Vec<Prepared>, StatementError> {
        Resolver::list_prepared(&*self.0).await
    }

    /// Manually commits or rolls back the prepared transaction `name`. This can break atomicity if
    /// a coordinator is still deciding that transaction.
    ///
    /// # Errors
    /// No prepared transaction has this name, or the database is unreachable.
    pub async fn resolve(&self, name: &str, is_commit: bool) -> Result<(), StatementError> {
        let statement =
            C::DIALECT.finish_named_sql(name, is_commit).ok_or_else(|| StatementError {
                code: None,
                message: format!("`{name}` is not a valid name of a prepared transaction"),
            })?;
        match self.0.run_even_if_blocked(&statement).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.0.name_owning_role(name, error).await),
        }
    }
}

impl<C: Connection> DatabaseState<C> {
    /// Creates the marker table if it is missing. Returns the capabilities and the non-durable
    /// settings.
    async fn create_table_and_probe(&self) -> Result<(Capabilities, Vec<String>), Error> {
        let mut in_flight = DiscardOnDrop::new(self.take_connection().await?.0);
        let connection = in_flight.connection();
        let failed = |error: StatementError| {
            let message = format!("{} cannot take part in transactions: {error}", self.name);
            Error::new(ErrorKind::Server, message).with_source(error)
        };

        let capabilities = match C::DIALECT {
            Dialect::Postgres => {
                const QUERY: &str = "SELECT current_setting('max_prepared_transactions') <> '0', \
                                   current_setting('althing.session', true) = 'own'";
                let set = connection.run(QUERY).await.map_err(failed)?.concat();
                let is_set = |index| set.get(index).is_some_and(|set: &String| set == "t");
                Capabilities { can_prepare: is_set(0), is_dedicated: is_set(1) }
            }
            Dialect::MySql => Capabilities { can_prepare: true, is_dedicated: false },
            Dialect::Sqlite => Capabilities::default(),
        };

        // A user who may not create tables can still use an existing one.
        if run_autocommitted(connection, &C::DIALECT.find_marker_sql(&[])).await.is_err() {
            let created =
                connection.run(&C::DIALECT.allow_writes_sql(C::DIALECT.create_table_sql())).await;
            if let Err(error) = created {
                // Creation fails if another client creates the table concurrently.
                run_autocommitted(connection, &C::DIALECT.find_marker_sql(&[])).await.map_err(
                    |_| {
                        let hint = format!(
                            "run this as the database owner: {}",
                            C::DIALECT.create_table_sql()
                        );
                        failed(error).with_hint(hint)
                    },
                )?;
            }
        }

        // Recovery needs the privilege to list prepared transactions.
        connection
            .run(C::DIALECT.list_prepared_sql())
            .await
            .map_err(|error| failed(error).with_hint("grant the user XA_RECOVER_ADMIN"))?;
        let non_durable = connection
            .run(C::DIALECT.list_non_durable_settings_sql())
            .await
            .map_err(failed)?
            .concat();

        let connection = in_flight.into_inner();
        // A dedicated session needs setup, which this one skipped because it needs the table.
        if !capabilities.is_dedicated {
            self.return_connection(connection);
        }
        Ok((capabilities, non_durable))
    }

    pub(super) const fn can_prepare(&self) -> bool {
        self.capabilities.can_prepare
    }

    pub(super) const fn is_dedicated(&self) -> bool {
        self.capabilities.is_dedicated
    }

    /// Returns an idle or new connection, and whether it was used recently enough to assume that it
    /// is alive.
    pub(super) async fn take_connection(&self) -> Result<(C, bool), Error> {
        loop {
            let idle = self.idle.lock().pop();
            match idle {
                Some((connection, _)) if connection.is_closed() => {}
                Some((connection, since)) => {
                    return Ok((connection, since.elapsed() < ASSUME_ALIVE_FOR));
                }
                None => break,
            }
        }

        let dialed = async {
            let mut in_flight = self.dial_and_verify().await?;
            let connection = in_flight.connection();
            if self.capabilities.is_dedicated {
                connection.run(&C::DIALECT.init_dedicated_session_sql()).await.map_err(
                    |error| {
                        let message =
                            format!("cannot open a dedicated session on {}: {error}", self.name);
                        Error::new(ErrorKind::Server, message).with_source(error)
                    },
                )?;
            }
            Ok((in_flight.into_inner(), true))
        };
        timeout(REQUEST_TIMEOUT, dialed).await.unwrap_or_else(|_| {
            let message = format!("timed out connecting to {}", self.name);
            Err(Error::new(ErrorKind::Unreachable, message))
        })
    }

    /// Gets a connection from the factory. Replaces it once if it is dead or out of sync.
    async fn dial_and_verify(&self) -> Result<DiscardOnDrop<C>, Error> {
        let mut is_replacement = false;
        loop {
            let mut in_flight = DiscardOnDrop::new((self.dial)().await?);
            let Err(error) = check_in_sync(in_flight.connection()).await else {
                return Ok(in_flight);
            };
            if std::mem::replace(&mut is_replacement, true) {
                let message = format!("a connection to {} is unusable: {error}", self.name);
                return Err(Error::new(ErrorKind::Unreachable, message).with_source(error));
            }
        }
    }

    /// Closes all idle connections. Called after one of them turns out to be dead.
    pub(super) fn close_idle(&self) {
        self.idle.lock().clear();
    }

    /// Returns a connection without an open transaction to the pool.
    pub(super) fn return_connection(&self, connection: C) {
        let mut idle = self.idle.lock();
        if idle.len() < self.idle_max && !connection.is_closed() {
            idle.push((connection, Instant::now()));
        }
    }

    /// PostgreSQL lets only that role and superusers finish a branch, and names neither.
    async fn name_owning_role(&self, name: &str, error: StatementError) -> StatementError {
        if !error.has_code(SQLSTATE_NO_PRIVILEGE) {
            return error;
        }
        let found = self.run_even_if_blocked(&select_owning_role_sql(name)).await;
        let Some(role) = found.unwrap_or_default().concat().pop() else { return error };
        let message =
            format!("{error}; connect as `{role}`, which has prepared it, or as a superuser");
        StatementError { message, ..error }
    }

    /// Kills the MySQL session that still owns a prepared branch after its coordinator crashed or
    /// was fenced. Returns whether it did.
    async fn kill_owning_session(&self, branch: &BranchId) -> bool {
        let Some(select_decider) = C::DIALECT.select_decider_sql(branch) else { return false };
        let found = self.run_autocommitted(&select_decider).await.unwrap_or_default();
        let Some(session) = found.first().and_then(|row| row.get(1)) else { return false };
        self.run_even_if_blocked(&format!("KILL {session}")).await.is_ok()
    }

    /// Prevents the last agent from committing if it has not yet, and then looks for one of the
    /// commit markers. Both go in one request, because a proxy could route a separate read to a
    /// lagging standby.
    async fn fence_and_find_marker(
        &self,
        transaction: TransactionId,
        markers: &[String],
    ) -> Result<bool, StatementError> {
        let fence_last_agent = C::DIALECT.fence_last_agent_sql(transaction);
        let find = C::DIALECT.find_marker_sql(markers);
        Ok(!self
            .run_autocommitted(&C::DIALECT.allow_writes_sql(&format!("{fence_last_agent}; {find}")))
            .await?
            .is_empty())
    }

    /// Fails while too many statements that timed out still run, so that the client does not use up
    /// its connections.
    pub(super) async fn check_not_blocked(&self) -> Result<(), StatementError> {
        self.overdue.check_not_too_many(C::DIALECT, |query| self.run_even_if_blocked(query)).await
    }

    async fn run_autocommitted(
        &self,
        statements: &str,
    ) -> Result<Vec<Vec<String>>, StatementError> {
        self.check_not_blocked().await?;
        self.run_even_if_blocked(statements).await
    }

    /// Runs statements on a pooled connection. Closes the connection if it fails. A prepared branch
    /// can be what blocks the database, so listing and ending those must always be possible.
    async fn run_even_if_blocked(
        &self,
        statements: &str,
    ) -> Result<Vec<Vec<String>>, StatementError> {
        let broken = |message| StatementError { code: None, message };
        // An idle connection may be dead, so a connection error is retried once.
        for attempt in 0.. {
            let connection = self.take_connection().await;
            let (connection, _) = connection.map_err(|error| broken(error.to_string()))?;
            let mut in_flight = DiscardOnDrop::new(connection);
            let response = run_autocommitted(in_flight.connection(), statements);
            let response = self.overdue.run_with_timeout(response).await;
            let response =
                response.map_err(|error| C::DIALECT.strip_code_if_outcome_unknown(error));

            match response {
                Err(StatementError { code: None, .. }) if attempt == 0 => self.close_idle(),
                Err(StatementError { code: None, message }) => return Err(broken(message)),
                response => {
                    self.return_connection(in_flight.into_inner());
                    return response;
                }
            }
        }
        unreachable!("the second attempt always returns")
    }
}

/// Validates a database name, which must fit into decision logs and branch names.
pub(super) fn validate_database_name(name: &str) -> Result<String, Error> {
    let is_plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte);
    if name.is_empty() || name.len() > 24 || !name.bytes().all(is_plain) {
        let message = format!("invalid database name `{name}`");
        let hint = "use 1 to 24 characters of a-z, 0-9, _ and -";
        return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    }
    Ok(name.to_owned())
}

/// A prepared transaction in a database. It holds its locks until it is resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The branch ID, or the raw name if another program prepared the transaction.
    pub(super) branch: Result<BranchId, String>,
    /// Time since it was prepared. Only PostgreSQL reports this.
    pub age: Option<Duration>,
}

impl Prepared {
    /// Returns the name under which the database lists the prepared transaction.
    pub fn name(&self) -> String {
        self.branch.as_ref().map_or_else(Clone::clone, BranchId::gid)
    }

    pub(super) fn is_branch(&self, branch: &BranchId) -> bool {
        self.branch.as_ref().is_ok_and(|found| found.marker() == branch.marker())
    }

    /// Returns the ID of the transaction, if Althing prepared this branch.
    pub fn transaction(&self) -> Option<TransactionId> {
        self.branch.as_ref().ok().map(|branch| branch.transaction)
    }
}

/// The source of the commit decision for a prepared branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DecisionSource {
    Log,
    /// The name of the last agent's database.
    LastAgent(String),
}

/// Recovery operations on a database. They do not need a branch's original connection.
#[async_trait]
pub(super) trait Resolver: Send + Sync {
    fn name(&self) -> &str;

    /// Lists the prepared transactions.
    async fn list_prepared(&self) -> Result<Vec<Prepared>, StatementError>;

    /// Returns the source of the decision for a prepared branch. Returns `None` if the branch has
    /// finished since it was listed, or belongs to another database on the same server.
    async fn decision_source(
        &self,
        branch: &BranchId,
    ) -> Result<Option<DecisionSource>, StatementError>;

    /// Commits or rolls back a prepared branch. Returns `false` if it does not exist.
    async fn finish_prepared(
        &self,
        branch: &BranchId,
        is_commit: bool,
    ) -> Result<bool, StatementError>;

    /// Returns whether any of these commit markers exists.
    async fn has_any_marker(&self, markers: &[String]) -> Result<bool, StatementError>;

    /// Returns whether any branch of the transaction committed here. If none did, this database can
    /// no longer commit it as the last agent.
    async fn fence_and_check_any_committed(
        &self,
        transaction: TransactionId,
    ) -> Result<bool, StatementError>;

    /// Returns whether this database committed as the last agent. If it did not, it no longer can.
    async fn fence_and_check_last_agent(
        &self,
        transaction: TransactionId,
    ) -> Result<bool, StatementError>;

    /// Durably adds a marker that no sweep deletes.
    async fn add_lasting_marker(&self, marker: &str) -> Result<(), StatementError>;

    async fn has_lasting_marker(&self, marker: &str) -> Result<bool, StatementError>;

    /// Deletes one batch of markers older than `days`. Returns whether more may remain.
    async fn delete_old_markers(&self, days: u32) -> Result<bool, StatementError>;
}

#[async_trait]
#[prove_send_once]
impl<C: Connection> Resolver for DatabaseState<C> {
    fn name(&self) -> &str {
        &self.name
    }

    async fn list_prepared(&self) -> Result<Vec<Prepared>, StatementError> {
        let rows = self.run_even_if_blocked(C::DIALECT.list_prepared_sql()).await?;
        let prepared = rows.iter().map(|row| {
            let (branch, age) = C::DIALECT.parse_prepared(row);
            Prepared { branch, age: age.map(Duration::from_millis) }
        });
        Ok(prepared.collect())
    }

    async fn decision_source(
        &self,
        branch: &BranchId,
    ) -> Result<Option<DecisionSource>, StatementError> {
        let name = match C::DIALECT.select_decider_sql(branch) {
            // The marker row, written before the prepare, names the decider.
            Some(select_decider) => {
                self.run_autocommitted(&select_decider).await?.into_iter().flatten().next()
            }
            None => Some(branch.decider.clone().unwrap_or_default()),
        };
        Ok(name.map(|name| {
            if name.is_empty() { DecisionSource::Log } else { DecisionSource::LastAgent(name) }
        }))
    }

    async fn finish_prepared(
        &self,
        branch: &BranchId,
        is_commit: bool,
    ) -> Result<bool, StatementError> {
        let finish = C::DIALECT.finish_prepared_sql(branch, is_commit);
        match self.run_even_if_blocked(&finish).await {
            Ok(_) => Ok(true),
            Err(error) if C::DIALECT.is_not_found(&error) => {
                // MariaDB also reports "not found" while the branch's original connection is open.
                if !self.list_prepared().await?.iter().any(|found| found.is_branch(branch)) {
                    return Ok(false);
                }

                let attempts = if self.kill_owning_session(branch).await {
                    KILL_POLL_PAUSES_MS.len()
                } else {
                    1
                };
                for pause in KILL_POLL_PAUSES_MS.into_iter().take(attempts) {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                    match self.run_even_if_blocked(&finish).await {
                        Err(error) if C::DIALECT.is_not_found(&error) => {}
                        finished => return finished.map(|_| true),
                    }
                }
                Err(error)
            }
            Err(error) => Err(self.name_owning_role(&branch.gid(), error).await),
        }
    }

    async fn has_any_marker(&self, markers: &[String]) -> Result<bool, StatementError> {
        Ok(!self.run_autocommitted(&C::DIALECT.find_marker_sql(markers)).await?.is_empty())
    }

    async fn fence_and_check_any_committed(
        &self,
        transaction: TransactionId,
    ) -> Result<bool, StatementError> {
        self.fence_and_find_marker(transaction, &transaction.possible_markers()).await
    }

    async fn fence_and_check_last_agent(
        &self,
        transaction: TransactionId,
    ) -> Result<bool, StatementError> {
        self.fence_and_find_marker(transaction, &[transaction.last_agent_marker()]).await
    }

    async fn add_lasting_marker(&self, marker: &str) -> Result<(), StatementError> {
        // A MySQL replica lets a privileged user write.
        if !self.run_autocommitted(C::DIALECT.is_replica_sql()).await?.is_empty() {
            return Err(StatementError { code: None, message: "it is read-only".to_owned() });
        }
        let insert = C::DIALECT.insert_lasting_marker_sql(marker);
        self.run_autocommitted(&C::DIALECT.allow_writes_sql(&insert)).await.map(drop)
    }

    async fn has_lasting_marker(&self, marker: &str) -> Result<bool, StatementError> {
        self.has_any_marker(&[marker.to_owned()]).await
    }

    async fn delete_old_markers(&self, days: u32) -> Result<bool, StatementError> {
        let mut listed = Vec::new();
        if let Some(list) = C::DIALECT.list_old_markers_sql(days) {
            listed = self.run_autocommitted(&list).await?.concat();
            if listed.is_empty() {
                return Ok(false);
            }
        }

        let count = self
            .run_autocommitted(
                &C::DIALECT.allow_writes_sql(&C::DIALECT.delete_old_markers_sql(days, &listed)),
            )
            .await?
            .concat();
        Ok(count.first().is_some_and(|count| *count == DELETE_BATCH_SIZE.to_string()))
    }
}
