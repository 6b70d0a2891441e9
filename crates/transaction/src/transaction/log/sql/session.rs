//! One connection to the database of a log, which is replaced after any failure.

use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::transaction::log::writer::Failure;
use crate::transaction::overdue::REQUEST_TIMEOUT;
use crate::transaction::{Connection, StatementError};

/// The queue of a task that owns the connection, so that a cancelled call does not break it.
pub(super) struct Session(mpsc::Sender<Request>);

struct Request {
    statements: String,
    /// Includes the time in the queue, which therefore drains while the server is silent.
    deadline: Instant,
    response: oneshot::Sender<Result<Rows, Failure>>,
}

type Rows = Vec<Vec<String>>;

impl Session {
    /// Does not connect yet.
    pub(super) fn new<C: Connection, F: Future<Output = Result<C, Error>> + Send + 'static>(
        dial: Arc<impl Fn() -> F + Send + Sync + 'static>,
    ) -> Self {
        let (sender, mut requests) = mpsc::channel::<Request>(1);
        althing_spawn::task(async move {
            let mut idle = None;
            while let Some(request) = requests.recv().await {
                let rows = execute(&request, &mut idle, &*dial).await;
                // The caller may have stopped waiting.
                let _ = request.response.send(rows);
            }
        });
        Self(sender)
    }

    /// Sends the statements at most once.
    pub(super) async fn run(&self, statements: &str) -> Result<Rows, Failure> {
        let (response, rows) = oneshot::channel();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let request = Request { statements: statements.to_owned(), deadline, response };
        let stopped = || Error::new(ErrorKind::Unreachable, "the program is shutting down");
        self.0.send(request).await.map_err(|_| Failure::NotSent(stopped()))?;
        rows.await.map_err(|_| Failure::Unanswered(stopped()))?
    }

    /// Tries twice, because an idle connection may be dead.
    /// Runs statements that are safe to repeat.
    pub(super) async fn run_with_retry(&self, statements: &str) -> Result<Rows, Error> {
        let rows = match self.run(statements).await {
            Err(Failure::Unanswered(_)) => self.run(statements).await,
            rows => rows,
        };
        rows.map_err(Failure::into_error)
    }
}

async fn execute<C: Connection, F: Future<Output = Result<C, Error>>>(
    request: &Request,
    idle: &mut Option<C>,
    dial: impl Fn() -> F,
) -> Result<Rows, Failure> {
    let mut connection = match idle.take().filter(|connection| !connection.is_closed()) {
        Some(connection) => connection,
        None => timeout_at(request.deadline, dial())
            .await
            .unwrap_or_else(|_| {
                Err(decision_log_error(ErrorKind::Unreachable, StatementError::timed_out()))
            })
            .map_err(Failure::NotSent)?,
    };

    let error = match timeout_at(request.deadline, connection.run(&request.statements)).await {
        Ok(Ok(rows)) => {
            *idle = Some(connection);
            return Ok(rows);
        }
        Ok(Err(error)) => C::DIALECT.strip_code_if_outcome_unknown(error),
        Err(_) => StatementError::timed_out(),
    };

    // Closing rolls back the transaction that the error has left open.
    connection.abandon();
    Err(match error.code {
        Some(_) => Failure::Refused(decision_log_error(ErrorKind::Server, error)),
        None => Failure::Unanswered(decision_log_error(ErrorKind::Unreachable, error)),
    })
}

fn decision_log_error(kind: ErrorKind, error: StatementError) -> Error {
    Error::new(kind, format!("cannot use the decision log: {error}")).with_source(error)
}
