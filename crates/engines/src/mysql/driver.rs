//! Opens MySQL connections and runs queries on them.

use std::time::{Duration, Instant};

use althing_engine_api::{EngineUrl, Host};
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts, OptsBuilder, Params};
use tokio::time::timeout;

use super::failure;
use super::tls::Tls;
use crate::sql::{Driver, REQUEST_TIMEOUT, Row, Value};

/// The connection settings for one or more MySQL or MariaDB servers.
pub(crate) struct MySql {
    /// The options for each host of the URL.
    servers: Vec<Opts>,
    tls: Tls,
    name: String,
}

impl MySql {
    /// Parses the URL and consumes its options.
    pub(crate) fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        const PORT: u16 = 3306;
        let database = url.path().trim_matches('/').to_owned();
        if database.is_empty() {
            let message = "the URL names no database";
            return Err(
                Error::new(ErrorKind::Input, message).with_hint("for example `mysql://host/app`")
            );
        }
        let (tls, socket) = (Tls::from_url(url)?, url.take("socket"));
        url.finish()?;
        let password =
            url.password().map(str::to_owned).or_else(|| std::env::var("MYSQL_PWD").ok());
        let mut hosts = url.hosts().to_vec();
        if hosts.is_empty() {
            hosts.push(Host { name: "localhost".to_owned(), port: None });
        }
        let options = |host: &Host| {
            let options = OptsBuilder::default()
                .ip_or_hostname(&host.name)
                .tcp_port(host.port.unwrap_or(PORT))
                .user(url.user())
                .pass(password.as_deref())
                .db_name(Some(&database))
                .tcp_keepalive(Some(Duration::from_secs(10)))
                .prefer_socket(false)
                .socket(socket.as_deref())
                .init(vec![
                    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
                    "SET SESSION autocommit = 1, innodb_lock_wait_timeout = 4, \
                     sql_mode = 'STRICT_ALL_TABLES'",
                ]);
            options.into()
        };
        let servers = hosts.iter().map(options).collect();
        let names: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        Ok(Self { servers, tls, name: socket.unwrap_or_else(|| names.join(",")) })
    }

    /// Drops the session setup statements, so that connections use the server's defaults.
    pub(crate) fn without_session_setup(mut self) -> Self {
        for server in &mut self.servers {
            let options = OptsBuilder::from_opts(server.clone());
            *server = options.init(Vec::<String>::new()).into();
        }
        self
    }

    /// Returns the hosts or the socket path, for messages.
    pub(super) fn address(&self) -> &str {
        &self.name
    }

    /// Connects to one server. Returns `None` if it is read-only and the URL names several servers.
    async fn connect_if_usable(&self, server: &Opts) -> Result<Option<Conn>, mysql_async::Error> {
        let mut connection = self.tls.connect(server).await?;
        // On Galera, reads must see the writes of other nodes. Other servers reject the setting and
        // do not need it.
        let _ = connection.query_drop("SET SESSION wsrep_sync_wait = 7").await;
        let is_useful = self.servers.len() == 1 || is_writable(&mut connection).await;
        Ok(is_useful.then_some(connection))
    }
}

#[async_trait]
impl Driver for MySql {
    type Connection = Conn;

    fn server_description(&self) -> String {
        format!("the database at {}", self.name)
    }

    /// Connects to the first server that accepts the connection and, if there are several, is
    /// writable.
    async fn connect(&self) -> Result<Conn, Error> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (mut failed, mut has_timed_out) = (None, false);
        for (left, server) in (1..=self.servers.len()).rev().zip(&self.servers) {
            // The remaining servers share the remaining time. The caller's timeout limits the last
            // one.
            let rest = deadline.saturating_duration_since(Instant::now());
            let share = match u32::try_from(left) {
                Ok(1) => Duration::MAX,
                left => rest / left.unwrap_or(u32::MAX),
            };
            match timeout(share, self.connect_if_usable(server)).await {
                Ok(Ok(Some(connection))) => return Ok(connection),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => failed = Some(error),
                Err(_) => has_timed_out = true,
            }
        }
        let no_usable_server = || {
            let why = if has_timed_out { "does not respond" } else { "is read-only" };
            Error::new(ErrorKind::Unreachable, format!("{} {why}", self.server_description()))
        };
        Err(failed.map_or_else(no_usable_server, |error| failure::from_connect(error, &self.name)))
    }

    async fn is_open(&self, connection: &mut Conn, idle_time: Duration) -> bool {
        /// Maximum idle time after which a connection is reused without a ping.
        const PING_AFTER_IDLE: Duration = Duration::from_secs(1);
        idle_time < PING_AFTER_IDLE || connection.ping().await.is_ok()
    }

    async fn query(
        &self,
        connection: &mut Conn,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        let rows: Result<Vec<mysql_async::Row>, _> = if arguments.is_empty() {
            // Not every statement can be prepared. The text protocol returns all columns as text.
            connection.query(query).await
        } else {
            let arguments = Params::Positional(arguments.iter().map(to_parameter).collect());
            connection.exec(query, arguments).await
        };
        Ok(rows.map_err(failure::from_query)?.into_iter().map(convert_row).collect())
    }

    fn is_conflict(error: &Error) -> bool {
        failure::code(error) == Some(failure::DEADLOCK)
    }
}

/// Returns whether the server's `read_only` setting is off.
async fn is_writable(connection: &mut Conn) -> bool {
    let setting = connection.query_first::<String, _>("SELECT @@GLOBAL.read_only").await;
    matches!(setting, Ok(Some(setting)) if !is_read_only(&setting))
}

/// Parses the setting `read_only`. MariaDB 12 has the values OFF, ON, NO_LOCK and NO_LOCK_NO_ADMIN.
pub(super) fn is_read_only(setting: &str) -> bool {
    !matches!(setting, "0" | "OFF")
}

fn to_parameter(value: &Value) -> mysql_async::Value {
    match value {
        Value::Null => mysql_async::Value::NULL,
        Value::Flag(flag) => (*flag).into(),
        Value::Number(number) => (*number).into(),
        Value::Text(text) => text.as_str().into(),
        Value::Bytes(bytes) => bytes.as_slice().into(),
        Value::Numbers(_) | Value::Texts(_) | Value::Blobs(_) => unreachable!("lists are packed"),
    }
}

fn convert_row(row: mysql_async::Row) -> Row {
    let value = |value| match value {
        mysql_async::Value::Bytes(bytes) => Value::Bytes(bytes),
        mysql_async::Value::Int(number) => Value::Number(number),
        mysql_async::Value::UInt(number) => {
            i64::try_from(number).map_or(Value::Null, Value::Number)
        }
        // No routine returns any other type.
        _ => Value::Null,
    };
    Row(row.unwrap().into_iter().map(value).collect())
}
