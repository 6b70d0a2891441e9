//! The statements of outbox, inbox and barrier, which Python runs on the application's connection.

use std::collections::BTreeMap;

use althing::outbox::{self, Dialect, Executor, Inbox, Parameter};
use althing::queue::Message;
use althing::transaction::{self, Barrier};
use althing::{Error, ErrorKind};
use async_trait::async_trait;
use futures_util::FutureExt as _;
use pyo3::prelude::*;

use crate::barrier::{self, Passage};
use crate::convert::{Fields, Seconds, raise};
use crate::queue::Outgoing;

/// The SQL, with the placeholders of its database, and the arguments.
type Statement = (&'static str, Vec<Argument>);

#[derive(IntoPyObject)]
enum Argument {
    Text(Option<String>),
    Bytes(Vec<u8>),
    Number(i64),
}

const DIALECTS: [(&str, Dialect); 3] =
    [("postgresql", Dialect::Postgres), ("mysql", Dialect::MySql), ("sqlite", Dialect::Sqlite)];

/// The statements for one kind of database.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Statements(Dialect);

#[pymethods]
impl Statements {
    #[new]
    fn new(database: &str) -> PyResult<Self> {
        // URLs and the command have these spellings too.
        let name = match database {
            "postgres" => "postgresql",
            "mariadb" => "mysql",
            other => other,
        };
        let known = DIALECTS.iter().find(|it| it.0 == name);
        known.map(|it| Self(it.1)).ok_or_else(|| {
            let error =
                Error::new(ErrorKind::Unsupported, format!("unknown database `{database}`"));
            raise(error.with_hint("use `postgresql`, `mysql` or `sqlite`"))
        })
    }

    fn schema(&self) -> Vec<&'static str> {
        self.0.schema().split_terminator(";\n").collect()
    }

    fn send(&self, queue: &str, message: Fields<Outgoing>) -> PyResult<Statement> {
        self.record(Request::Send(queue, message.0.into()))
    }

    fn accept(&self, queue: &str, group: &str, id: Option<String>) -> PyResult<Statement> {
        let mut message = Message::default();
        message.id = id;
        self.record(Request::Accept(Inbox::new(queue).group(group), message))
    }

    fn barrier_schema(&self) -> Vec<&'static str> {
        Barrier::schema(self.barrier_dialect()).split("; ").collect()
    }

    /// See [`Barrier::inserts`].
    fn barrier(&self, headers: BTreeMap<String, String>) -> PyResult<Vec<(String, bool)>> {
        Ok(barrier::of_headers(&headers)?.inserts(self.barrier_dialect()))
    }

    fn passage(&self, headers: BTreeMap<String, String>) -> PyResult<Passage> {
        Ok(Passage::new(barrier::of_headers(&headers)?, self.barrier_dialect()))
    }

    /// See [`Barrier::prunings`].
    fn barrier_prunings(&self, age: Seconds) -> PyResult<[String; 2]> {
        Barrier::prunings(self.barrier_dialect(), age.0).map_err(barrier::input_error)
    }

    /// Returns the statement that deletes one batch.
    fn forget(&self, queue: &str, group: &str, age: Seconds) -> PyResult<Statement> {
        self.record(Request::Forget(Inbox::new(queue).group(group), age))
    }
}

impl Statements {
    const fn barrier_dialect(&self) -> transaction::Dialect {
        match self.0 {
            Dialect::Postgres => transaction::Dialect::Postgres,
            Dialect::MySql => transaction::Dialect::MySql,
            Dialect::Sqlite => transaction::Dialect::Sqlite,
        }
    }

    fn record(&self, request: Request<'_>) -> PyResult<Statement> {
        let recorded = match self.0 {
            Dialect::Postgres => request.record::<0>().now_or_never(),
            Dialect::MySql => request.record::<1>().now_or_never(),
            Dialect::Sqlite => request.record::<2>().now_or_never(),
        };
        recorded.expect("a recorder does not wait").map_err(raise)
    }
}

enum Request<'a> {
    Send(&'a str, Message),
    Accept(Inbox, Message),
    Forget(Inbox, Seconds),
}

impl Request<'_> {
    async fn record<const INDEX: usize>(self) -> Result<Statement, Error> {
        let mut statement = Statement::default();
        let recorder = Recorder::<INDEX>(&mut statement);
        match self {
            Self::Send(queue, message) => outbox::send(recorder, queue, message).await?,
            Self::Accept(inbox, message) => _ = inbox.accept(recorder, &message).await?,
            Self::Forget(inbox, age) => _ = inbox.forget(recorder, age.0).await?,
        }
        Ok(statement)
    }
}

/// Keeps a statement for the database with this index in [`DIALECTS`], instead of running it.
struct Recorder<'a, const INDEX: usize>(&'a mut Statement);

#[async_trait]
impl<const INDEX: usize> Executor for Recorder<'_, INDEX> {
    const DIALECT: Dialect = DIALECTS[INDEX].1;

    async fn execute(
        &mut self,
        statement: &'static str,
        parameters: &[Parameter<'_>],
    ) -> Result<u64, Error> {
        let arguments = parameters.iter().map(|parameter| match *parameter {
            Parameter::Text(text) => Argument::Text(text.map(str::to_owned)),
            Parameter::Bytes(bytes) => Argument::Bytes(bytes.to_vec()),
            Parameter::Number(number) => Argument::Number(number),
        });
        *self.0 = (statement, arguments.collect());
        Ok(1)
    }
}
