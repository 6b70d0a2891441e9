//! Makes a service's handling of saga and TCC calls idempotent and safe against reordering.

use althing_work::work::Attempt;

use super::Dialect;
use super::connection::{Connection, StatementError, check_in_sync};

/// Protects a service from duplicate and out-of-order saga and TCC calls.
///
/// A call can arrive twice, and a compensation can arrive before its action or without it. Call
/// [`enter`](Barrier::enter) first in the service's database transaction. It inserts rows into the
/// table `althing_transactions`, which commit atomically with the service's changes.
/// [`Database::open`](super::Database::open) and [`Barrier::schema`] create that table. A service
/// that refuses a call must roll back: a committed row counts as done, and will be compensated.
///
/// A TCC reservation must enter as `try`. Otherwise it counts as never made, and its `confirm` or
/// `cancel` is skipped.
///
/// ```no_run
/// # async fn undo(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use althing::transaction::Barrier;
///
/// client.batch_execute("BEGIN").await?;
/// // The values come from the request headers.
/// if Barrier::new("request-17", 0, "undo")?.enter(&mut client).await? {
///     client.batch_execute("UPDATE stock SET reserved = reserved - 1").await?;
/// }
/// client.batch_execute("COMMIT").await?;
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

    /// Returns the statements that create the table if it is missing.
    pub const fn schema(dialect: Dialect) -> &'static str {
        dialect.create_table_sql()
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

    /// Returns whether the service should perform the operation. If not, it should respond with
    /// success.
    ///
    /// Blocks while a concurrent call holds the same row of this branch.
    ///
    /// # Errors
    /// The statement failed, for example in a deadlock between two calls. The service should
    /// respond with an error, so that the call is retried.
    pub async fn enter<C: Connection>(&self, connection: &mut C) -> Result<bool, StatementError> {
        check_in_sync(connection).await?;
        let mut is_due = true;
        for (insert, must_be_new) in self.inserts(C::DIALECT) {
            let rows = connection.run(&C::DIALECT.report_inserted_row_sql(&insert)).await?;
            is_due &= C::DIALECT.was_barrier_inserted(&rows) == must_be_new;
        }
        Ok(is_due)
    }

    /// Returns the statements of [`Self::enter`], which must all run. Each comes with whether it
    /// adds a row if the operation is to be performed.
    #[doc(hidden)]
    pub fn inserts(&self, dialect: Dialect) -> Vec<(String, bool)> {
        // If the action's row is new, the action never ran, and the row now blocks it.
        let action = match &*self.operation {
            "undo" => Some(("do", false)),
            // A reservation that was registered but never tried cannot be confirmed either.
            "confirm" | "cancel" => Some(("try", false)),
            _ => None,
        };

        let insert = |(operation, is_new)| {
            (dialect.insert_barrier_sql(&format!("{}/{operation}", self.name)), is_new)
        };
        action.into_iter().chain([(&*self.operation, true)]).map(insert).collect()
    }
}
