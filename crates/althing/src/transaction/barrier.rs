//! Makes a service's handling of saga and TCC calls idempotent and safe against reordering.

use super::connection::{Connection, StatementError, check_in_sync};

/// Protects a service from duplicate and out-of-order saga and TCC calls.
///
/// A call can arrive twice, and a compensation can arrive before its action or without it. Call
/// [`enter`](Barrier::enter) first in the service's database transaction. It inserts rows into the
/// table `althing_transactions`, which commit atomically with the service's changes.
/// [`Database::open`](super::Database::open) creates that table. A service that refuses a call must
/// roll back: a committed row counts as done, and will be compensated.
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
        let required_action = match &*self.operation {
            "undo" => Some("do"),
            // A reservation that was registered but never tried cannot be confirmed either.
            "confirm" | "cancel" => Some("try"),
            _ => None,
        };
        if let Some(required_action) = required_action
            && self.insert_row(connection, required_action).await?
        {
            // The action never ran, and the new row blocks it. There is nothing to finish.
            self.insert_row(connection, &self.operation).await?;
            return Ok(false);
        }
        self.insert_row(connection, &self.operation).await
    }

    /// Inserts the row for an operation. Returns `false` if it already exists.
    async fn insert_row<C: Connection>(
        &self,
        connection: &mut C,
        operation: &str,
    ) -> Result<bool, StatementError> {
        let id = format!("{}/{operation}", self.name);
        let rows = connection.run(&C::DIALECT.insert_barrier_sql(&id)).await?;
        Ok(C::DIALECT.was_barrier_inserted(&rows))
    }
}
