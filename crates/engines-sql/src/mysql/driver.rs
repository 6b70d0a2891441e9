//! Opens MySQL connections and runs queries on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::support::login::Login;
use althing_engine_api::{EngineUrl, Host};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts, OptsBuilder, Params};

use super::role::{Inspection, Inspector};
use super::tls::Tls;
use super::{failure, galera};
use crate::sql::primary::{Primary, Purpose, ServerId};
use crate::sql::{Driver, Row, Value};

/// All that the routines rely on, because a server can have other defaults.
const SESSION_SETUP: [&str; 2] = [
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    "SET SESSION autocommit = 1, innodb_lock_wait_timeout = 4, lock_wait_timeout = 4, \
     sql_mode = 'STRICT_ALL_TABLES', completion_type = 'NO_CHAIN', sql_safe_updates = 0, \
     sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_auto_is_null = 0, \
     foreign_key_checks = 1, unique_checks = 1",
];

/// The connection settings for one or more MySQL or MariaDB servers.
pub(crate) struct MySql {
    /// The options for each host of the URL.
    servers: Vec<Opts>,
    tls: Tls,
    pub(super) login: Arc<Login>,
    name: String,
    primary: Primary,
    inspector: Inspector,
    is_galera: AtomicBool,
    /// The prefix of the queues whose writer these connections must reach on Galera.
    queue_prefix: Option<String>,
}

impl MySql {
    /// Parses the URL and consumes its options.
    pub(crate) fn new(url: &mut EngineUrl, purpose: Purpose) -> Result<Self, Error> {
        const PORT: u16 = 3306;
        let database = url.path().trim_matches('/').to_owned();
        if database.is_empty() {
            let message = "the URL names no database";
            return Err(
                Error::new(ErrorKind::Input, message).with_hint("for example `mysql://host/app`")
            );
        }
        crate::sql::sqlx_url::adapt_mysql(url)?;
        let tls = Tls::from_url(url)?;
        let login = Arc::new(Login::from_url(url)?);
        let allows_cleartext = tls.take_cleartext_plugin(url)?;
        let socket = url.take("socket");
        let primary = Primary::new(url, url.hosts().len().max(1), purpose);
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
                .enable_cleartext_plugin(allows_cleartext)
                .prefer_socket(false)
                .socket(socket.as_deref())
                .init(SESSION_SETUP.into());
            options.into()
        };
        let servers = hosts.iter().map(options).collect();
        let names: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        Ok(Self {
            servers,
            tls,
            login,
            name: socket.unwrap_or_else(|| names.join(",")),
            primary,
            inspector: Inspector::default(),
            is_galera: false.into(),
            queue_prefix: None,
        })
    }

    /// Returns a driver for the node that writes the queues of `prefix`, if the server is a Galera
    /// cluster. Locks are safe on every node, and must not depend on the queues' writer.
    pub(super) fn for_galera_queues(&self, prefix: &str) -> Option<Self> {
        self.is_galera.load(Ordering::Relaxed).then(|| Self {
            servers: self.servers.clone(),
            tls: self.tls.clone(),
            login: self.login.clone(),
            name: self.name.clone(),
            primary: self.primary.another(),
            inspector: Inspector::default(),
            is_galera: true.into(),
            queue_prefix: Some(prefix.to_owned()),
        })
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

    async fn connect_to_host(&self, index: usize) -> Result<(Conn, ServerId), Error> {
        let log_in = |password: Option<String>| async move {
            let server = &self.servers[index];
            let password = password.as_deref().or_else(|| server.pass());
            let server = OptsBuilder::from_opts(server.clone()).pass(password).into();
            self.tls
                .connect(&server)
                .await
                .map_err(|error| failure::from_connect(error, &self.name))
        };
        let mut connection = self.login.connect(log_in).await?;
        // On Galera, reads must see the writes of other nodes. Other servers reject the setting and
        // do not need it.
        let _ = connection.query_drop("SET SESSION wsrep_sync_wait = 7").await;
        let server = self.inspect(&mut connection).await?;
        Ok((connection, server))
    }
}

#[async_trait]
#[prove_send_once]
impl Driver for MySql {
    type Connection = Conn;

    const INSPECTION_INTERVAL: Duration = Duration::from_secs(2);

    /// In a group commit, only the first session shows the semi-sync wait, so the query also
    /// matches the plain commit states.
    const OVERDUE_COMMITS_QUERY: &str = "
      SELECT 1 FROM information_schema.PROCESSLIST
       WHERE USER = SUBSTRING_INDEX(USER(), '@', 1) AND TIME >= 5
         AND (STATE LIKE '%semi-sync ACK%' OR STATE IN ('Commit', 'waiting for handler commit'))";

    fn server_description(&self) -> String {
        format!("the database at {}", self.name)
    }

    fn primary(&self) -> &Primary {
        &self.primary
    }

    async fn connect(&self) -> Result<(Conn, ServerId), Error> {
        self.primary.connect(&self.server_description(), |index| self.connect_to_host(index)).await
    }

    async fn inspect(&self, connection: &mut Conn) -> Result<ServerId, Error> {
        let inspected = self.inspector.inspect(connection).await;
        let Inspection { mut id, mut role, galera } = inspected.map_err(failure::from_query)?;
        self.is_galera.store(galera.is_some(), Ordering::Relaxed);
        match (galera, &self.queue_prefix) {
            (Some(cluster), Some(prefix)) => {
                self.primary.check(&self.server_description(), role)?;
                role = galera::elect(connection, prefix, &id, cluster.nodes).await?;
            }
            // The cluster certifies each write, so its nodes act as one server.
            (Some(cluster), None) => id = cluster.id,
            (None, _) => {}
        }
        self.primary.admit(&self.server_description(), &id, role)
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

    fn session(connection: &Conn) -> u64 {
        connection.id().into()
    }

    async fn is_running(&self, connection: &mut Conn, session: u64) -> Result<bool, Error> {
        // Excludes this connection, which can have the same ID as `session` after a failover.
        let query = format!(
            "SELECT 1 FROM information_schema.PROCESSLIST
              WHERE ID = {session} AND ID <> CONNECTION_ID()
                AND COMMAND IN ('Query', 'Prepare', 'Execute')"
        );
        Ok(!self.query(connection, &query, &[]).await?.is_empty())
    }

    fn is_conflict(error: &Error) -> bool {
        failure::code(error) == Some(failure::DEADLOCK)
    }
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
