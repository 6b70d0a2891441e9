use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::connection::{Connection, InFlight, Refusal, check_in_sync, run_autocommitted};
use super::dialect::{Dialect, FORGOTTEN_AT_ONCE};
use super::id::{BranchId, TransactionId};
use crate::{Error, ErrorKind};

/// A database whose branches are resolved, whoever began them. Clones share its connections.
pub struct Database<C>(pub(super) Arc<Home<C>>);

/// What a [`Database`] is.
pub(super) struct Home<C> {
    name: String,
    dial: Dial<C>,
    /// Connections that nobody uses now, each with when it was given back, at most so many.
    idle: Mutex<Vec<(C, Instant)>>,
    idle_max: usize,
    abilities: Abilities,
    forgetful: Vec<String>,
}

/// What a database and the sessions of its connections are set up for.
#[derive(Clone, Copy, Debug, Default)]
struct Abilities {
    /// A part can wait here for what others decide.
    prepares: bool,
    /// Each session is ours alone, from its first moment on, and writes nothing outside of a
    /// transaction. So it keeps what it was set up with; and what follows the beginning of a
    /// transaction may be sent before there is an answer: if it did not begin, nothing else is done
    /// either.
    is_own: bool,
}

/// How a connection is made.
type Dial<C> = Box<dyn Fn() -> BoxFuture<'static, Result<C, Error>> + Send + Sync>;

/// So long a database may take for an answer that no statement of the user is part of.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// A connection that was used so lately is taken to be alive. Any other may have died unnoticed.
const TRUST: Duration = Duration::from_secs(1);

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
    /// A database under a name of at most 24 characters of a-z, 0-9, `_` and `-`. The name stands
    /// in decision logs and in the names of branches: it must stay the same for ever, and belong to
    /// this database alone. `dial` makes a connection or takes one from a pool; up to `idle_max`
    /// are kept while nobody uses them, and the others dropped.
    ///
    /// Makes the table `althing_transactions`, if it is missing.
    ///
    /// A database that cannot prepare, as SQLite, and PostgreSQL where `max_prepared_transactions`
    /// is 0, decides for all others of a transaction. So only one of these can take part.
    ///
    /// # Errors
    /// The name is none; the database cannot be reached, or the user lacks a right.
    pub async fn open(
        name: &str,
        idle_max: usize,
        dial: impl Fn() -> BoxFuture<'static, Result<C, Error>> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let (name, dial) = (check_name(name)?, Box::new(dial));
        let (idle, abilities) = (Mutex::default(), Abilities::default());
        let forgetful = Vec::new();
        let mut home = Home { name, dial, idle, idle_max, abilities, forgetful };
        (home.abilities, home.forgetful) = home.install().await?;
        if !home.forgetful.is_empty() {
            let (name, settings) = (&home.name, home.forgetful.join(", "));
            tracing::warn!(
                "{name} does not sync commits to disk ({settings}): a machine crash can undo \
                 its branch of a transaction while the other branches stay committed"
            );
        }
        Ok(Self(Arc::new(home)))
    }
}

impl<C: Connection> Database<C> {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The server's settings, if any, by which a crash of its machine can undo what it has prepared
    /// or committed: `fsync` of PostgreSQL, `innodb_flush_log_at_trx_commit` and `sync_binlog` of
    /// MySQL. Other databases keep their parts then. It is also said as a warning when the database
    /// is opened.
    pub fn forgetful_settings(&self) -> &[String] {
        &self.0.forgetful
    }

    /// Whatever is prepared there, by whomever.
    ///
    /// # Errors
    /// The database does not answer.
    pub async fn prepared(&self) -> Result<Vec<Prepared>, Refusal> {
        Resolver::prepared(&*self.0).await
    }

    /// Commits or rolls back by hand what is prepared under a name. Whoever does that with a part
    /// of a transaction that others still decide can tear it apart.
    ///
    /// # Errors
    /// There is nothing of this name, or the database does not answer.
    pub async fn resolve(&self, name: &str, is_commit: bool) -> Result<(), Refusal> {
        let statement = C::DIALECT.finish_named(name, is_commit).ok_or_else(|| Refusal {
            code: None,
            message: format!("`{name}` is not a valid name of a prepared transaction"),
        })?;
        self.0.run(&statement).await.map(|_| ())
    }
}

impl<C: Connection> Home<C> {
    /// Makes what is missing, and looks what there is.
    async fn install(&self) -> Result<(Abilities, Vec<String>), Error> {
        let mut in_flight = InFlight::new(self.connection().await?.0);
        let connection = in_flight.connection();
        let failed = |refusal: Refusal| {
            let message = format!("{} cannot take part in transactions: {refusal}", self.name);
            Error::new(ErrorKind::Server, message).caused_by(refusal)
        };
        let abilities = match C::DIALECT {
            Dialect::Postgres => {
                const ASK: &str = "SELECT current_setting('max_prepared_transactions') <> '0', \
                                   current_setting('althing.session', true) = 'own'";
                let set = connection.run(ASK).await.map_err(failed)?.concat();
                let is_set = |place| set.get(place).is_some_and(|set: &String| set == "t");
                Abilities { prepares: is_set(0), is_own: is_set(1) }
            }
            Dialect::MySql => Abilities { prepares: true, is_own: false },
            Dialect::Sqlite => Abilities::default(),
        };
        // Whoever may not make tables may still use one that is there.
        if run_autocommitted(connection, &C::DIALECT.find(&[])).await.is_err() {
            let made = connection.run(&C::DIALECT.alone(C::DIALECT.install())).await;
            if let Err(refusal) = made {
                // Two that make it at once get in each other's way.
                run_autocommitted(connection, &C::DIALECT.find(&[])).await.map_err(|_| {
                    let hint = format!("run this as the database owner: {}", C::DIALECT.install());
                    failed(refusal).hint(hint)
                })?;
            }
        }
        // Without the right to see what is prepared nothing could be resolved after a crash.
        connection
            .run(C::DIALECT.list())
            .await
            .map_err(|refusal| failed(refusal).hint("grant the user XA_RECOVER_ADMIN"))?;
        let forgetful = connection.run(C::DIALECT.list_forgetful()).await.map_err(failed)?.concat();
        let connection = in_flight.finish();
        // It was not set up, for want of a table.
        if !abilities.is_own {
            self.give_back(connection);
        }
        Ok((abilities, forgetful))
    }

    /// Whether a part can wait here for what others decide.
    pub(super) const fn prepares(&self) -> bool {
        self.abilities.prepares
    }

    /// Whether sessions are ours alone.
    pub(super) const fn is_own(&self) -> bool {
        self.abilities.is_own
    }

    /// One that is idle, or a new one; and whether the server was heard on it a moment ago.
    pub(super) async fn connection(&self) -> Result<(C, bool), Error> {
        loop {
            let idle = self.idle().pop();
            match idle {
                Some((connection, _)) if connection.is_closed() => {}
                Some((connection, since)) => return Ok((connection, since.elapsed() < TRUST)),
                None => break,
            }
        }
        let dialed = async {
            let mut in_flight = self.dial_in_sync().await?;
            let connection = in_flight.connection();
            if self.abilities.is_own {
                connection.run(&C::DIALECT.set_up()).await.map_err(|refusal| {
                    let message =
                        format!("cannot open a dedicated session on {}: {refusal}", self.name);
                    Error::new(ErrorKind::Server, message).caused_by(refusal)
                })?;
            }
            Ok((in_flight.finish(), true))
        };
        timeout(PATIENCE, dialed).await.unwrap_or_else(|_| {
            let message = format!("timed out connecting to {}", self.name);
            Err(Error::new(ErrorKind::Unreachable, message))
        })
    }

    /// A connection from the program's pool can be dead or out of sync. It is replaced once.
    async fn dial_in_sync(&self) -> Result<InFlight<C>, Error> {
        let mut is_replacement = false;
        loop {
            let mut in_flight = InFlight::new((self.dial)().await?);
            let Err(refusal) = check_in_sync(in_flight.connection()).await else {
                return Ok(in_flight);
            };
            if std::mem::replace(&mut is_replacement, true) {
                let message = format!("a connection to {} is unusable: {refusal}", self.name);
                return Err(Error::new(ErrorKind::Unreachable, message).caused_by(refusal));
            }
        }
    }

    /// Closes those that nobody uses: one of them was dead.
    pub(super) fn forget_idle(&self) {
        self.idle().clear();
    }

    /// Takes back a connection in which nothing is open.
    pub(super) fn give_back(&self, connection: C) {
        let mut idle = self.idle();
        if idle.len() < self.idle_max && !connection.is_closed() {
            idle.push((connection, Instant::now()));
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(C, Instant)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connection of a coordinator that died or was shut out without the server knowing.
    async fn close_owner(&self, branch: &BranchId) {
        let Some(look_up) = C::DIALECT.look_up(branch) else { return };
        let found = self.run(&look_up).await.unwrap_or_default();
        if let Some(session) = found.first().and_then(|row| row.get(1)) {
            // The branch can be resolved when the server has got round to it.
            let _ = self.run(&format!("KILL {session}")).await;
        }
    }

    /// Makes it impossible for the last agent to commit, unless it has; then looks for a witness.
    /// Both in one message: a proxy might ask a standby for the second, which lags behind.
    async fn forbid_and_find(
        &self,
        transaction: TransactionId,
        witnesses: &[String],
    ) -> Result<bool, Refusal> {
        let (forbid, find) = (C::DIALECT.forbid(transaction), C::DIALECT.find(witnesses));
        Ok(!self.run(&C::DIALECT.alone(&format!("{forbid}; {find}"))).await?.is_empty())
    }

    /// Runs statements on a connection that is not in use. One that fails is closed.
    async fn run(&self, statements: &str) -> Result<Vec<Vec<String>>, Refusal> {
        let broken = |message| Refusal { code: None, message };
        // The first connection may have died unnoticed; then there is a second try.
        for attempt in 0.. {
            let connection = self.connection().await;
            let (connection, _) = connection.map_err(|error| broken(error.to_string()))?;
            let mut in_flight = InFlight::new(connection);
            let answer = run_autocommitted(in_flight.connection(), statements);
            let answer = timeout(PATIENCE, answer).await;
            let answer = answer.unwrap_or_else(|_| Err(Refusal::timed_out()));
            let answer = answer.map_err(|refusal| C::DIALECT.judge(refusal));
            match answer {
                Err(Refusal { code: None, .. }) if attempt == 0 => self.forget_idle(),
                Err(Refusal { code: None, message }) => return Err(broken(message)),
                answer => {
                    self.give_back(in_flight.finish());
                    return answer;
                }
            }
        }
        unreachable!("the second try is the last one")
    }
}

/// Refuses what has no room in decision logs and names of branches.
pub(super) fn check_name(name: &str) -> Result<String, Error> {
    let is_plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte);
    if name.is_empty() || name.len() > 24 || !name.bytes().all(is_plain) {
        let message = format!("invalid database name `{name}`");
        let hint = "use 1 to 24 characters of a-z, 0-9, _ and -";
        return Err(Error::new(ErrorKind::Input, message).hint(hint));
    }
    Ok(name.to_owned())
}

/// What a database has prepared, and holds locks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The branch, or the name that somebody else gave.
    pub(super) branch: Result<BranchId, String>,
    /// For so long, where the database knows it.
    pub age: Option<Duration>,
}

impl Prepared {
    /// The name under which the database lists it.
    pub fn name(&self) -> String {
        self.branch.as_ref().map_or_else(Clone::clone, BranchId::global)
    }

    /// Whether it is this branch.
    pub(super) fn is(&self, branch: &BranchId) -> bool {
        self.branch.as_ref().is_ok_and(|found| found.witness() == branch.witness())
    }

    /// The transaction that it is a part of, if it is one of Althing's.
    pub fn transaction(&self) -> Option<TransactionId> {
        self.branch.as_ref().ok().map(|branch| branch.transaction)
    }
}

/// Who decides about a branch that is prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decider {
    /// The log.
    Log,
    /// The database of this name.
    Last(String),
}

/// What can be asked of a database when the connection of a branch is gone.
#[async_trait]
pub(super) trait Resolver: Send + Sync {
    fn name(&self) -> &str;

    /// What is prepared there.
    async fn prepared(&self) -> Result<Vec<Prepared>, Refusal>;

    /// Who decides about a prepared branch; `None` where it has ended since it was listed, or is of
    /// another database on the same server.
    async fn decider(&self, branch: &BranchId) -> Result<Option<Decider>, Refusal>;

    /// Commits or rolls back a prepared branch; whether there was one.
    async fn finish(&self, branch: &BranchId, is_commit: bool) -> Result<bool, Refusal>;

    /// Whether it has one of these witnesses of a commit.
    async fn has_witness(&self, witnesses: &[String]) -> Result<bool, Refusal>;

    /// Whether any part of this transaction was committed here. If none was, it never decides for
    /// others.
    async fn knows_of(&self, transaction: TransactionId) -> Result<bool, Refusal>;

    /// Whether the last agent has committed. If it has not it never will.
    async fn ask_last(&self, transaction: TransactionId) -> Result<bool, Refusal>;

    /// Deletes old witnesses, some at a time; whether there may be more.
    async fn forget(&self, days: u32) -> Result<bool, Refusal>;
}

#[async_trait]
impl<C: Connection> Resolver for Home<C> {
    fn name(&self) -> &str {
        &self.name
    }

    async fn prepared(&self) -> Result<Vec<Prepared>, Refusal> {
        let rows = self.run(C::DIALECT.list()).await?;
        let prepared = rows.iter().map(|row| {
            let (branch, age) = C::DIALECT.read(row);
            Prepared { branch, age: age.map(Duration::from_millis) }
        });
        Ok(prepared.collect())
    }

    async fn decider(&self, branch: &BranchId) -> Result<Option<Decider>, Refusal> {
        let name = match C::DIALECT.look_up(branch) {
            // Its witness was written before it was prepared.
            Some(look_up) => self.run(&look_up).await?.into_iter().flatten().next(),
            None => Some(branch.decider.clone().unwrap_or_default()),
        };
        Ok(name.map(|name| if name.is_empty() { Decider::Log } else { Decider::Last(name) }))
    }

    async fn finish(&self, branch: &BranchId, is_commit: bool) -> Result<bool, Refusal> {
        match self.run(&C::DIALECT.finish(branch, is_commit)).await {
            Ok(_) => Ok(true),
            Err(refusal) if C::DIALECT.is_not_found(&refusal) => {
                // MariaDB says the same of a branch whose own connection is still open.
                if !self.prepared().await?.iter().any(|found| found.is(branch)) {
                    return Ok(false);
                }
                self.close_owner(branch).await;
                Err(refusal)
            }
            Err(refusal) => Err(refusal),
        }
    }

    async fn has_witness(&self, witnesses: &[String]) -> Result<bool, Refusal> {
        Ok(!self.run(&C::DIALECT.find(witnesses)).await?.is_empty())
    }

    async fn knows_of(&self, transaction: TransactionId) -> Result<bool, Refusal> {
        self.forbid_and_find(transaction, &transaction.witnesses()).await
    }

    async fn ask_last(&self, transaction: TransactionId) -> Result<bool, Refusal> {
        self.forbid_and_find(transaction, &[transaction.last_witness()]).await
    }

    async fn forget(&self, days: u32) -> Result<bool, Refusal> {
        let count = self.run(&C::DIALECT.alone(&C::DIALECT.forget(days))).await?.concat();
        Ok(count.first().is_some_and(|count| *count == FORGOTTEN_AT_ONCE.to_string()))
    }
}
