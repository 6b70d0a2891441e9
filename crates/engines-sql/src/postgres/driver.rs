//! Opens connections to PostgreSQL and runs queries for the connection pool.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::support::logging;
use althing_engine_api::support::login::Login;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use tokio::task::AbortHandle;
use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Notification, Socket, Statement};

use super::passfile::Passfile;
use super::pgpool::TO_PRIMARY;
use super::receiver::Receiver;
use super::tls::{Stream, Tls};
use super::{config, errors, role};
use crate::sql::primary::{Primary, Purpose, ServerId};
use crate::sql::{Driver, ListeningDriver, Row, Value, outbox};

/// Error codes with which connection poolers reject per-session startup options.
const POOLER_REJECTIONS: [SqlState; 2] =
    [SqlState::PROTOCOL_VIOLATION, SqlState::FEATURE_NOT_SUPPORTED];

/// With the lock timeout, the server ends a blocked request even if its process has exited.
const SESSION_OPTIONS: &str = "-c default_transaction_isolation=read\\ committed \
                               -c lock_timeout=4s -c client_min_messages=warning";

/// Finds a running query by the prefix of its text. Without `track_activities` the text is unknown,
/// so any blocked session of the user matches.
const RUNNING_QUERY: &str = "
  SELECT FROM pg_stat_activity WHERE usename = session_user AND CASE state
    WHEN 'active' THEN starts_with(query, $1) AND wait_event_type IS DISTINCT FROM 'Client'
    WHEN 'disabled' THEN wait_event_type IN ('Lock', 'IPC', 'IO') END";

/// Returns a row if three quarters of the server's connections are in use.
const CROWD_QUERY: &str = "
  SELECT FROM pg_stat_get_backend_idset()
  HAVING 4 * count(*) > 3 * current_setting('max_connections')::int";

/// The prefix that marks a query to be prepared once per connection. The argument types of such a
/// query must not change.
pub(super) const FREQUENT: &str = "/* frequent */ ";
/// Error codes that say that the session is not the one that has prepared a statement.
const FOREIGN_SESSION: [SqlState; 2] =
    [SqlState::INVALID_SQL_STATEMENT_NAME, SqlState::DUPLICATE_PSTATEMENT];

/// Connection factory for one PostgreSQL server or a list of failover hosts.
pub(super) struct Postgres {
    /// The settings for each host of the URL.
    hosts: Vec<Config>,
    primary: Primary,
    /// The tables to which the client writes.
    tables: Vec<String>,
    tls: Tls,
    pub(super) login: Login,
    passfile: Option<Passfile>,
    server: String,
    is_behind_pooler: AtomicBool,
    can_prepare: AtomicBool,
    pub(super) receiver: Arc<Receiver>,
}

/// A new connection to the primary. Its owner must drive the socket.
pub(super) struct Opened {
    pub(super) client: Client,
    pub(super) connection: Connection<Socket, Stream>,
    pub(super) server: ServerId,
}

/// A client and the task that drives its socket.
pub(super) struct PoolConnection {
    client: Client,
    task: AbortHandle,
    prepared: HashMap<String, Statement>,
    /// A random number that each query carries. Behind a pooler, no process ID names the session.
    session: u64,
    receiver: Arc<Receiver>,
    /// Whether the server sends it notifications.
    has_listened: bool,
}

impl Postgres {
    /// Parses the URL and consumes its options. Does not connect.
    pub(super) fn new(
        url: &mut EngineUrl,
        purpose: Purpose,
        tables: Vec<String>,
    ) -> Result<Self, Error> {
        crate::sql::sqlx_url::adapt_postgres(url)?;
        let hosts = config::from_url(url)?;
        let tls = Tls::from_url(url, &hosts)?;
        let primary = Primary::new(url, hosts.len(), purpose);
        let login = Login::from_url(url)?;
        let passfile = Passfile::from_url(url);
        url.finish()?;
        Ok(Self {
            server: format!("PostgreSQL at {}", config::format_hosts(&hosts)),
            hosts,
            primary,
            tables,
            tls,
            login,
            passfile,
            is_behind_pooler: false.into(),
            can_prepare: false.into(),
            receiver: Arc::default(),
        })
    }

    /// Returns the hosts, for messages.
    pub(super) fn address(&self) -> String {
        config::format_hosts(&self.hosts)
    }

    /// Returns whether a host of the URL has this IP address and port. A socket has no address.
    pub(super) async fn dials(&self, address: Option<String>, port: i64) -> bool {
        for host in &self.hosts {
            let own_port = *host.get_ports().first().unwrap_or(&config::DEFAULT_PORT);
            let has_address = match &host.get_hosts()[0] {
                Host::Unix(_) => address.is_none(),
                Host::Tcp(name) => {
                    let found = tokio::net::lookup_host((&**name, own_port)).await;
                    found.into_iter().flatten().any(|it| address == Some(it.ip().to_string()))
                }
            };
            if has_address && port == i64::from(own_port) {
                return true;
            }
        }
        false
    }

    /// Records that the connections lead straight to the server, so they keep prepared statements.
    pub(super) fn allow_preparing(&self) {
        self.can_prepare.store(true, Ordering::Relaxed);
    }

    /// Returns whether a connection pooler has rejected the startup options. Some poolers drop
    /// options silently; only a query to the server detects those.
    pub(super) fn is_behind_pooler(&self) -> bool {
        self.is_behind_pooler.load(Ordering::Relaxed)
    }

    /// Opens a connection outside the pool.
    pub(super) async fn connect_unpooled(&self) -> Result<Opened, Error> {
        self.connect_to_primary(SESSION_OPTIONS).await
    }

    async fn connect_to_primary(&self, options: &str) -> Result<Opened, Error> {
        let connect = |index: usize| async move {
            let (client, mut connection) = self.log_in(&self.hosts[index], options).await?;
            let server = tokio::select! {
                admitted = self.admit(&client) => admitted?,
                _ = &mut connection => {
                    let message = format!("{} has closed the connection", self.server);
                    return Err(Error::new(ErrorKind::Unreachable, message));
                }
            };
            Ok(Opened { client, connection, server })
        };
        self.primary.connect(&self.server, connect).await
    }

    async fn admit(&self, client: &Client) -> Result<ServerId, Error> {
        let (id, role) = role::inspect(client, &self.tables).await?;
        self.primary.admit(&self.server, &id, role)
    }

    async fn log_in(
        &self,
        host: &Config,
        options: &str,
    ) -> Result<(Client, Connection<Socket, Stream>), Error> {
        let log_in = |mut password: Option<String>| async move {
            let is_given =
                password.is_some() || host.get_password().is_some_and(|it| !it.is_empty());
            if let Some(file) = self.passfile.as_ref().filter(|_| !is_given) {
                password = file.find(host).await;
            }
            let mut host = host.clone();
            if let Some(password) = &password {
                host.password(password);
            }
            let started = self.start_session(&host, options).await;
            // A password file is empty for a moment while it is written.
            let can_change = password.is_some() || self.tls.has_certificate || started.is_err();
            if can_change { self.login.judge(started) } else { started }
        };
        Box::pin(self.login.connect(log_in)).await
    }

    /// Opens a connection with these startup options, or without them behind a pooler.
    async fn start_session(
        &self,
        host: &Config,
        options: &str,
    ) -> Result<(Client, Connection<Socket, Stream>), Error> {
        if !self.is_behind_pooler() {
            let mut config = host.clone();
            // The last value of a setting applies, so these override the URL's.
            config.options(format!("{} {options}", host.get_options().unwrap_or_default()).trim());
            match self.tls.connect(config).await {
                // A pooler rejects options that would leak to the next user of the connection.
                Err(error) if error.code().is_some_and(|code| POOLER_REJECTIONS.contains(code)) => {
                    self.is_behind_pooler.store(true, Ordering::Relaxed);
                }
                connected => return connected.map_err(|error| self.connect_error(error)),
            }
        }
        self.tls.connect(host.clone()).await.map_err(|error| self.connect_error(error))
    }

    /// Opens a dedicated session that is read-only outside explicit transactions. Falls back to an
    /// ordinary session if that is not possible. The setting `althing.session` shows which it is.
    pub(super) async fn connect_for_transactions(&self) -> Result<Client, Error> {
        // Failover finds the primary by the read-only setting, so only a single-host URL sets it.
        let is_single_host = self.hosts.len() == 1
            && self.hosts[0].get_target_session_attrs() == TargetSessionAttrs::Any;
        let options = match is_single_host {
            true => "-c default_transaction_read_only=on -c althing.session=own",
            false => "",
        };
        let Opened { client, connection, .. } = self.connect_to_primary(options).await?;
        // The task ends when the client is dropped or the connection times out.
        althing_spawn::task(drive(connection, |_| ()));
        Ok(client)
    }

    fn connect_error(&self, error: tokio_postgres::Error) -> Error {
        errors::connect_error(error, &self.server)
    }
}

impl PoolConnection {
    async fn query_prepared(
        &mut self,
        query: &str,
        arguments: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<tokio_postgres::Row>, tokio_postgres::Error> {
        let (values, types): (Vec<_>, Vec<_>) = arguments.iter().cloned().unzip();
        if !self.prepared.contains_key(query) {
            self.prepared.insert(query.to_owned(), self.client.prepare_typed(query, &types).await?);
        }
        self.client.query(&self.prepared[query], &values).await
    }
}

impl Drop for PoolConnection {
    fn drop(&mut self) {
        // The task could otherwise wait forever for a response.
        self.task.abort();
        self.receiver.lose(self.session);
    }
}

#[async_trait]
#[prove_send_once]
impl Driver for Postgres {
    type Connection = PoolConnection;

    /// A demoted server refuses writes by itself, so this can be long.
    const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);

    const OVERDUE_COMMITS_QUERY: &str = "
      SELECT FROM pg_stat_activity
       WHERE usename = session_user AND wait_event = 'SyncRep' AND strpos(query, '/* althing ') > 0
         AND query_start < now() - interval '5 seconds'";

    fn server_description(&self) -> String {
        self.server.clone()
    }

    fn primary(&self) -> &Primary {
        &self.primary
    }

    async fn connect(&self) -> Result<(PoolConnection, ServerId), Error> {
        let Opened { client, connection, server } = self.connect_unpooled().await?;
        let session = rand::random();
        let receiver = self.receiver.clone();
        let driving = async move {
            let receiver = scopeguard::guard(receiver, |receiver| receiver.lose(session));
            drive(connection, |told| receiver.deliver(session, told)).await;
        };

        let connected = PoolConnection {
            client,
            task: althing_spawn::task(driving).abort_handle(),
            prepared: HashMap::new(),
            session,
            receiver: self.receiver.clone(),
            has_listened: false,
        };
        Ok((connected, server))
    }

    async fn inspect(&self, connected: &mut PoolConnection) -> Result<ServerId, Error> {
        self.admit(&connected.client).await
    }

    async fn is_open(&self, connected: &mut PoolConnection, _: Duration) -> bool {
        !connected.client.is_closed()
    }

    async fn query(
        &self,
        connected: &mut PoolConnection,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        if connected.has_listened && self.listening_session() != Some(connected.session) {
            connected.client.batch_execute("UNLISTEN *").await.map_err(errors::query_error)?;
            connected.has_listened = false;
        }

        let is_frequent = query.starts_with(FREQUENT);
        let query = &(label(connected.session) + query);
        // A multi-statement query takes no arguments and returns no rows.
        if arguments.is_empty() && query.contains(';') {
            let done = connected.client.batch_execute(query).await;
            return done.map(|()| Vec::new()).map_err(errors::query_error);
        }
        let arguments: Vec<_> = arguments.iter().map(to_parameter).collect();
        let mut rows = None;
        if is_frequent && self.can_prepare.load(Ordering::Relaxed) {
            match connected.query_prepared(query, &arguments).await {
                Err(error) if error.code().is_some_and(|code| FOREIGN_SESSION.contains(code)) => {
                    self.can_prepare.store(false, Ordering::Relaxed);
                }
                response => rows = Some(response),
            }
        }
        let rows = match rows {
            Some(rows) => rows,
            None => connected.client.query_typed(query, &arguments).await,
        };
        rows.map_err(errors::query_error)?.iter().map(convert_row).collect()
    }

    fn session(connected: &PoolConnection) -> u64 {
        connected.session
    }

    async fn is_running(
        &self,
        connected: &mut PoolConnection,
        session: u64,
    ) -> Result<bool, Error> {
        Ok(!self.query(connected, RUNNING_QUERY, &[label(session).into()]).await?.is_empty())
    }

    fn is_conflict(error: &Error) -> bool {
        matches!(errors::code(error), Some("40001" | "40P01"))
    }

    async fn is_crowded(&self, connected: &mut PoolConnection) -> bool {
        self.query(connected, CROWD_QUERY, &[]).await.is_ok_and(|rows| !rows.is_empty())
    }

    fn listening_session(&self) -> Option<u64> {
        self.receiver.session()
    }

    fn note_stall(&self, session: u64) {
        self.receiver.lose(session);
    }
}

#[async_trait]
#[prove_send_once]
impl ListeningDriver for Postgres {
    async fn listen(&self, connected: &mut PoolConnection, channel: &str) -> Result<(), Error> {
        let PoolConnection { client, session, has_listened, .. } = connected;
        if self.listening_session() == Some(*session) {
            return client.check_connection().await.map_err(errors::query_error);
        }

        // The order lets the task that drives the socket report a loss at any time.
        *has_listened = true;
        self.receiver.set_session(Some(*session));
        let listen = format!("LISTEN {channel}; LISTEN {}", outbox::CHANNEL);
        client.batch_execute(&listen).await.map_err(errors::query_error)
    }
}

/// Drives a socket until it closes, or until a wait for the synchronous standby is cancelled.
///
/// The server reports such a commit as a success, after a warning. Closing the connection at the
/// warning makes the caller see an unknown outcome instead.
async fn drive(mut connection: Connection<Socket, Stream>, notify: impl Fn(&Notification)) {
    while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
        match message {
            // Matches the routine's name, because the message depends on the server's language.
            Ok(AsyncMessage::Notice(notice)) if notice.routine() == Some("SyncRepWaitForLSN") => {
                logging::warn!("a commit may not have reached the standby: {}", notice.message());
                return;
            }
            Ok(AsyncMessage::Notification(told)) => notify(&told),
            Ok(_) => {}
            Err(error) => return logging::debug!(%error, "connection to PostgreSQL closed"),
        }
    }
}

/// Returns the comment with which the queries of a session start.
fn label(session: u64) -> String {
    format!("{TO_PRIMARY}/* althing {session:016x} */ ")
}

fn to_parameter(value: &Value) -> (&(dyn ToSql + Sync), Type) {
    match value {
        // The server infers the type.
        Value::Null => (&None::<String>, Type::UNKNOWN),
        Value::Flag(flag) => (flag, Type::BOOL),
        Value::Number(number) => (number, Type::INT8),
        Value::Text(text) => (text, Type::TEXT),
        Value::Bytes(bytes) => (bytes, Type::BYTEA),
        Value::Numbers(numbers) => (numbers, Type::INT8_ARRAY),
        Value::Texts(texts) => (texts, Type::TEXT_ARRAY),
        Value::Blobs(blobs) => (blobs, Type::BYTEA_ARRAY),
    }
}

fn convert_row(row: &tokio_postgres::Row) -> Result<Row, Error> {
    let value = |(index, column): (usize, &tokio_postgres::Column)| {
        let value = match *column.type_() {
            Type::BOOL => row.try_get::<_, Option<bool>>(index).map(|found| found.map(Value::Flag)),
            Type::INT8 => {
                row.try_get::<_, Option<i64>>(index).map(|found| found.map(Value::Number))
            }
            Type::BYTEA => {
                row.try_get::<_, Option<Vec<u8>>>(index).map(|found| found.map(Value::Bytes))
            }
            Type::TEXT => {
                row.try_get::<_, Option<String>>(index).map(|found| found.map(Value::Text))
            }
            _ => Ok(None),
        };
        value.map(|value| value.unwrap_or(Value::Null)).map_err(errors::decode_error)
    };
    row.columns().iter().enumerate().map(value).collect::<Result<_, _>>().map(Row)
}
