//! Runs single statements on an application's file, for the outbox.

use std::sync::Arc;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use rusqlite::Connection;
use tokio::task::spawn_blocking;

use super::call::Call;
use super::file::{File, query_error, shutting_down_error};
use super::messages::read_row;
use crate::sql::outbox::Statements;
use crate::sql::{REQUEST_TIMEOUT, Row, Value};

/// Opens the file of a URL, creating it if necessary.
pub(crate) async fn open(url: &EngineUrl) -> Result<Arc<dyn Statements>, Error> {
    url.finish()?;
    let path = super::path_of(url)?;
    let opened = spawn_blocking(move || {
        let connection = Connection::open(path)?;
        connection.busy_timeout(REQUEST_TIMEOUT)?;
        // The file can also hold an engine's tables, and any connection can run a checkpoint.
        connection.pragma_update(None, "checkpoint_fullfsync", true).map(|()| connection)
    });
    let connection = opened.await.map_err(|_| shutting_down_error())?.map_err(query_error)?;
    Ok(Arc::new(Shared(Arc::new(Mutex::new(connection)))))
}

#[derive(Debug)]
struct Shared(Arc<Mutex<Connection>>);

#[async_trait]
#[prove_send_once]
impl Statements for Shared {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        let connection = self.0.clone();
        let rows = spawn_blocking(move || run(&connection.lock(), &statement, &arguments));
        rows.await.map_err(|_| shutting_down_error())?.map_err(query_error)
    }
}

/// The engine's own connections, which a fork closes.
#[async_trait]
impl Statements for Arc<File> {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        self.call(Call::Outbox { statement, arguments }).await
    }
}

pub(super) fn run(
    connection: &Connection,
    statement: &str,
    arguments: &[Value],
) -> rusqlite::Result<Vec<Row>> {
    let mut statement = connection.prepare(statement)?;
    for (index, argument) in (1_usize..).zip(arguments) {
        match argument {
            Value::Flag(flag) => statement.raw_bind_parameter(index, flag)?,
            Value::Number(number) => statement.raw_bind_parameter(index, number)?,
            Value::Text(text) => statement.raw_bind_parameter(index, text)?,
            Value::Bytes(bytes) => statement.raw_bind_parameter(index, bytes)?,
            _ => unreachable!("the outbox has no other arguments"),
        }
    }
    statement.raw_query().mapped(read_row).collect()
}
