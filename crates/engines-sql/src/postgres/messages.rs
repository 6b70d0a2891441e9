//! Installs and calls the functions of message queues, which are in `queues/routines.sql`.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::queue::MessageQueues;
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::notifier::Notifier;
use super::schema::Schema;
use crate::sql::message_requests::Request;
use crate::sql::messages::{self, MessageRoutines};
use crate::sql::migrations::Part;
use crate::sql::outbox::{Dialect, Statements};
use crate::sql::unrelayed::OwnOutbox;
use crate::sql::{Row, Value};

/// The column of a claim that is NULL if the contents must be read separately.
const BODY_COLUMN: usize = 6;

/// Creates or migrates the tables and functions, beside those of locks.
pub(super) async fn open(
    schema: Arc<Schema>,
    notifier: Notifier,
    outbox: Arc<dyn Statements>,
) -> Result<Arc<dyn MessageQueues>, Error> {
    schema.migrate(&super::migrations::series(Part::Queues)).await?;
    let outbox = OwnOutbox::new(outbox, Dialect::Postgres, schema.prefix());
    Ok(messages::open(Functions { schema }, notifier, outbox))
}

#[derive(Debug)]
struct Functions {
    schema: Arc<Schema>,
}

#[async_trait]
#[prove_send_once]
impl MessageRoutines for Functions {
    async fn call(&self, request: Request) -> Result<Vec<Row>, Error> {
        let (routine, arguments) = request.encode();
        let rows = self.schema.call(routine, arguments).await?;
        match rows.first() {
            Some(first) if routine.starts_with("queue_take") && first.is_null(BODY_COLUMN) => {
                let handles = rows.iter().map(|row| row.number(0)).collect::<Result<_, _>>()?;
                let arguments = vec![first.number(1)?.into(), Value::Numbers(handles)];
                self.schema.call("queue_read", arguments).await
            }
            _ => Ok(rows),
        }
    }
}
