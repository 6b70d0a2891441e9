use super::connection::{Connection, Refusal, check_in_sync};

/// Lets a service do what a coordinator asks for once, and in an order that makes sense.
///
/// Calls come twice, and what undoes something can come before it, or without it. The first thing
/// that a service does in its own database transaction is to [`enter`](Barrier::enter) here. The
/// rows that this leaves in the table `althing_transactions` are committed with the work, or not at
/// all. [`Database::open`](super::Database::open) makes the table where it is missing. A service
/// that refuses rolls back first: what is committed here counts as done, and is undone.
///
/// What a client reserves under TCC enters as `try`: otherwise it counts as never reserved, and is
/// neither confirmed nor cancelled.
///
/// ```no_run
/// # async fn undo(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use althing::transaction::Barrier;
///
/// client.batch_execute("BEGIN").await?;
/// // As the headers of the request say.
/// if Barrier::new("order-17", 0, "undo")?.enter(&mut client).await? {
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

/// A name as it was submitted, and what tells it from one that was forgotten.
const NAME_LENGTH_MAX: usize = 64 + 9;

impl Barrier {
    /// The barrier before an operation on a branch of a transaction: `do` or `try`, `undo`,
    /// `confirm` or `cancel`.
    ///
    /// # Errors
    /// One of them is not what a coordinator sends.
    pub fn new(transaction: &str, branch: u64, operation: &str) -> Result<Self, Refusal> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        let is_known = ["do", "try", "undo", "confirm", "cancel"].contains(&operation);
        if !is_known || transaction.len() > NAME_LENGTH_MAX || !transaction.bytes().all(is_plain) {
            let message =
                "invalid transaction ID or operation in the coordinator's headers".to_owned();
            return Err(Refusal { code: None, message });
        }
        let name = format!("{transaction}/{branch}");
        Ok(Self { name, operation: operation.to_owned() })
    }

    /// Whether the work is to be done. If not, the service answers as if it had done it.
    ///
    /// It waits for another call of the same branch that is just being carried out.
    ///
    /// # Errors
    /// The database refused, for instance because two calls wait for each other. The service then
    /// answers with an error, and the call comes again.
    pub async fn enter<C: Connection>(&self, connection: &mut C) -> Result<bool, Refusal> {
        check_in_sync(connection).await?;
        let origin = match &*self.operation {
            "undo" => Some("do"),
            // What was announced, and never tried, cannot be used either.
            "confirm" | "cancel" => Some("try"),
            _ => None,
        };
        if let Some(origin) = origin
            && self.claim(connection, origin).await?
        {
            // It was never done. With this row it never will be; nothing is to follow.
            self.claim(connection, &self.operation).await?;
            return Ok(false);
        }
        self.claim(connection, &self.operation).await
    }

    /// Whether nobody was here before.
    async fn claim<C: Connection>(
        &self,
        connection: &mut C,
        operation: &str,
    ) -> Result<bool, Refusal> {
        let id = format!("{}/{operation}", self.name);
        let rows = connection.run(&C::DIALECT.claim(&id)).await?;
        Ok(C::DIALECT.has_claimed(&rows))
    }
}
