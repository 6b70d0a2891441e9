//! Makes a service's handling of saga and TCC calls idempotent and safe against reordering.

mod passage;
mod results;

use std::error::Error;
use std::sync::LazyLock;
use std::time::Duration;

use althing_work::work::{Attempt, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::passage::{Answer, Passage, Question};
use super::Dialect;
use super::connection::{Connection, DiscardOnDrop, StatementError, check_in_sync};

/// Protects a service from duplicate and out-of-order saga and TCC calls.
///
/// A call can arrive twice, and a compensation can arrive before its action or without it. The
/// barrier records each call in the service's database, in the transaction of its work.
/// [`Barrier::schema`] creates the tables.
///
/// A TCC reservation must pass as `try`. Otherwise it counts as never made, and its `confirm` or
/// `cancel` is skipped.
///
/// ```no_run
/// # use althing::transaction::{Connection, StatementError};
/// # async fn undo(connection: impl Connection) -> Result<(), StatementError> {
/// use althing::transaction::Barrier;
///
/// // The values come from the request headers.
/// let barrier = Barrier::new("request-17", 0, "undo")?;
/// barrier.once(connection, async |db| db.run("UPDATE stock SET count = count + 1").await).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barrier {
    name: String,
    operation: String,
}

/// Maximum bytes of the `althing-transaction` header: an ID, a dot and eight hex digits.
const NAME_LENGTH_MAX: usize = 64 + 9;
/// The [`StatementError::code`] of a barred call. No database has it.
const BARRED_CODE: &str = "barred";
const BARRED_REASON: &str = "the call is barred, because its opposite has arrived first";

impl Barrier {
    /// The headers that name a call: its transaction, its branch and its operation.
    pub const HEADERS: [&str; 3] = ["althing-transaction", "althing-branch", "althing-operation"];

    /// Creates the barrier for a task that is a step of a saga.
    ///
    /// # Errors
    /// No coordinator has sent this task.
    pub fn of(attempt: &Attempt) -> Result<Self, StatementError> {
        Self::from_headers(|name| attempt.message().headers.get(name).map(String::as_str))
    }

    /// Creates the barrier from a request. `header` looks up a name in lower case.
    ///
    /// # Errors
    /// One of [`Self::HEADERS`] is missing or invalid.
    pub fn from_headers<'a>(
        header: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, StatementError> {
        let invalid = |name: &str| {
            let message = format!("the header `{name}` of a saga's call is missing or invalid");
            StatementError { code: None, message }
        };
        let [transaction, branch, operation] = Self::HEADERS.map(|name| {
            header(name).filter(|value| !value.is_empty()).ok_or_else(|| invalid(name))
        });

        let transaction = transaction?;
        let branch = branch?.parse().map_err(|_| invalid(Self::HEADERS[1]))?;
        Self::new(transaction, branch, operation?)
    }

    /// Returns the statements that create the tables if they are missing.
    pub const fn schema(dialect: Dialect) -> &'static str {
        results::schema(dialect)
    }

    /// Creates the barrier for one call. `operation` is `do`, `try`, `undo`, `confirm` or `cancel`.
    ///
    /// # Errors
    /// The transaction ID or the operation is invalid.
    pub fn new(transaction: &str, branch: u64, operation: &str) -> Result<Self, StatementError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        let is_known = ["do", "try", "undo", "confirm", "cancel"].contains(&operation);

        if !is_known || transaction.len() > NAME_LENGTH_MAX || !transaction.bytes().all(is_plain) {
            let message =
                "invalid transaction ID or operation in the coordinator's headers".to_owned();
            return Err(StatementError { code: None, message });
        }

        let name = format!("{transaction}/{branch}");
        Ok(Self { name, operation: operation.to_owned() })
    }

    /// Runs `work` in a transaction of its own, unless the call needs none. An error of `work`,
    /// such as a refusal, rolls that transaction back.
    ///
    /// Returns the result of `work`. A repeated call gets the first result, and one that has no
    /// result gets `None`. It takes the connection, so that a cancelled call can close it.
    ///
    /// # Errors
    /// `work` or a statement has failed, or the call [is barred](StatementError::is_barred).
    pub async fn once<C, T, E>(
        &self,
        connection: C,
        work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<Option<T>, E>
    where
        C: Connection,
        T: Serialize + DeserializeOwned,
        E: From<StatementError>,
    {
        let mut in_flight = DiscardOnDrop::new(connection);
        let connection = in_flight.connection();
        connection.run("BEGIN").await?;

        let result = self.work_or_repeat(connection, work).await;
        match connection.run(if result.is_ok() { "COMMIT" } else { "ROLLBACK" }).await {
            Ok(_) => drop(in_flight.into_inner()),
            Err(error) if result.is_ok() => return Err(error.into()),
            // Closing the connection rolls back too.
            Err(_) => {}
        }
        result
    }

    /// Records the call in a transaction that the service has begun, and returns whether to do its
    /// work. If not, commit and answer with success. To refuse, roll back.
    ///
    /// Blocks while a concurrent call holds the same row of this branch.
    ///
    /// # Errors
    /// The call [is barred](StatementError::is_barred). Or a statement has failed, as in a deadlock
    /// between two calls: answer with an error, so that the call is retried.
    pub async fn enter<C: Connection>(&self, connection: &mut C) -> Result<bool, StatementError> {
        check_in_sync(connection).await?;
        let mut passage = Passage::new(self, C::DIALECT);
        loop {
            let has_row = match passage.question() {
                Question::Insert(sql) => {
                    let rows = connection.run(&C::DIALECT.report_inserted_row_sql(&sql)).await?;
                    C::DIALECT.was_barrier_inserted(&rows)
                }
                Question::Select(sql) => !connection.run(&sql).await?.is_empty(),
            };
            match passage.learn(has_row)? {
                Some(Answer::Work) => return Ok(true),
                Some(Answer::Repeat) => return Ok(false),
                Some(Answer::Barred) => return Err(StatementError::barred()),
                None => {}
            }
        }
    }

    /// Deletes the records of the calls that are older than `age`, and returns their number. An
    /// undo does nothing without the record of its step, so no open saga may be that old.
    ///
    /// # Errors
    /// The age is under a day, or a statement has failed.
    pub async fn prune<C: Connection>(
        connection: &mut C,
        age: Duration,
    ) -> Result<u64, StatementError> {
        let [results, calls] = Self::prunings(C::DIALECT, age)?;
        results::delete_in_batches(connection, &results).await?;
        results::delete_in_batches(connection, &calls).await
    }

    /// Returns the inserts of a call, which must all run. Each comes with whether it adds a row if
    /// the operation is to be performed.
    #[doc(hidden)]
    pub fn inserts(&self, dialect: Dialect) -> Vec<(String, bool)> {
        let insert =
            |(operation, is_new)| (dialect.insert_barrier_sql(&self.row(operation)), is_new);
        let action = self.completed_action().map(|action| (action, false));
        action.into_iter().chain([(&*self.operation, true)]).map(insert).collect()
    }

    async fn work_or_repeat<C, T, E>(
        &self,
        connection: &mut C,
        work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<Option<T>, E>
    where
        C: Connection,
        T: Serialize + DeserializeOwned,
        E: From<StatementError>,
    {
        if !self.enter(connection).await? {
            let stored = self.read_result(connection).await?;
            return Ok(serde_json::from_slice(&stored).map_err(results::unusable_error)?);
        }

        let result = work(connection).await?;
        let json = serde_json::to_string(&result).map_err(results::unusable_error)?;
        if let Some(insert) = self.result_insert(C::DIALECT, &json) {
            connection.run(&insert).await?;
        }
        self.read_result(connection).await?;
        Ok(Some(result))
    }

    async fn read_result<C: Connection>(
        &self,
        connection: &mut C,
    ) -> Result<Vec<u8>, StatementError> {
        let rows = connection.run(&self.result_query(C::DIALECT)).await?;
        Self::parse_result(rows.concat().first().map(String::as_str))
    }

    fn row(&self, operation: &str) -> String {
        format!("{}/{operation}", self.name)
    }

    /// Returns the operation that must have run before this one.
    fn completed_action(&self) -> Option<&'static str> {
        match &*self.operation {
            "undo" => Some("do"),
            "confirm" | "cancel" => Some("try"),
            _ => None,
        }
    }

    /// Returns the operation that bars this one.
    fn opposite(&self) -> Option<&'static str> {
        match &*self.operation {
            "do" => Some("undo"),
            "try" | "confirm" => Some("cancel"),
            "cancel" => Some("confirm"),
            _ => None,
        }
    }
}

impl StatementError {
    /// Returns whether a [`Barrier`] has barred the call, such as a `do` after its undo. An HTTP
    /// service must answer 409. In a task, `?` makes it a refusal.
    pub fn is_barred(&self) -> bool {
        self.has_code(BARRED_CODE)
    }

    #[doc(hidden)]
    pub fn barred() -> Self {
        Self { code: Some(BARRED_CODE.to_owned()), message: BARRED_REASON.to_owned() }
    }

    /// Returns the cause by which a worker knows a barred call for a refusal.
    pub(super) fn refusal(&self) -> Option<&'static (dyn Error + 'static)> {
        static REFUSAL: LazyLock<Box<dyn Error + Send + Sync>> =
            LazyLock::new(|| Failure::reject(BARRED_REASON).into_error().into());
        self.is_barred().then(|| &**REFUSAL as _)
    }
}
