//! Connects the library to the cluster or to an engine URL.

use std::time::{Duration, Instant};

use althing::engine::Reach;
use althing::resolver::{Need, Store};
use althing::{Althing, EngineUrl, Error, ErrorKind, Guard, PasswordSource};
use tokio::time::timeout;

use crate::client::{Client, Effect, PERMISSION_DENIED, fetch_status};
use crate::failure::{Failure, Kind, root_cause};
use crate::global::GlobalArguments;
use crate::lease_id;
use crate::logging::init_warnings;
use crate::output::{Format, warn};

impl GlobalArguments {
    /// Formats the guard's lease ID. On the cluster it uses the format of `althing server lease`.
    pub(crate) fn format_lease_id(&self, guard: &Guard) -> String {
        let id = lease_id::parse(guard.lease()).ok().filter(|_| !self.store.has_url());
        id.map_or_else(|| guard.lease().to_owned(), lease_id::show)
    }

    /// Returns the URL for the library.
    pub(crate) fn engine_url(&self, store: &Store) -> Result<EngineUrl, Failure> {
        Ok(match self.target(store)? {
            Target::Engine(url) => url,
            Target::Cluster(client) => client.engine_url(),
        })
    }

    /// Connects to the engine of this command with one attempt.
    pub(crate) async fn connect(&self) -> Result<Althing, Failure> {
        self.connect_to(&self.store.resolve(Need::Engine)?).await
    }

    /// Like [`Self::connect`], for a store that is resolved already.
    pub(crate) async fn connect_to(&self, store: &Store) -> Result<Althing, Failure> {
        self.target(store)?.connect(self, Duration::MAX).await
    }

    /// Connects to the engine, retrying for `limit` while it is unreachable. Also returns the time
    /// that was left for the successful attempt.
    pub(crate) async fn connect_with_retries(
        &self,
        limit: Duration,
    ) -> Result<(Althing, Duration), Failure> {
        let target = self.target(&self.store.resolve(Need::Engine)?)?;
        let began = Instant::now();
        let mut rest = limit;
        let mut previous = None;
        loop {
            let failure = match target.connect(self, rest).await {
                Ok(althing) => return Ok((althing, rest)),
                Err(failure) => failure,
            };
            if !matches!(failure.kind, Kind::Unreachable | Kind::Unknown | Kind::NoLeader) {
                return Err(failure);
            }
            let left = limit.saturating_sub(began.elapsed());
            if left.is_zero() {
                // The deadline may have cut this attempt short, which hides the cause.
                return Err(previous.unwrap_or(failure));
            }
            if previous.is_none() && self.format() != Format::Json {
                warn(&format!("{}; retrying until --wait expires", failure.message));
            }
            previous = Some(failure);
            tokio::time::sleep(RETRY_PAUSE.min(left)).await;
            // Rounding up leaves the last attempt enough time to succeed.
            rest = Duration::from_secs(left.as_secs() + 1).min(limit);
        }
    }

    /// Like [`Self::connect`], and waits without limit while the server has no free connection.
    pub(crate) async fn connect_when_free(&self) -> Result<Althing, Failure> {
        self.connect_to_when_free(&self.store.resolve(Need::Engine)?).await
    }

    /// Like [`Self::connect_when_free`], for a store that is resolved already.
    pub(crate) async fn connect_to_when_free(&self, store: &Store) -> Result<Althing, Failure> {
        let target = self.target(store)?;
        self.when_free(|| target.connect(self, Duration::MAX)).await
    }

    /// Repeats `connect` while the server has no free connection.
    pub(crate) async fn when_free<T, E: Into<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        connect: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let mut has_waited = false;
        loop {
            match connect().await.map_err(Into::into) {
                // Such a server can also close a connection before its reason is read.
                Err(it) if it.kind == Kind::Unreachable && (it.is_full || has_waited) => {
                    if !std::mem::replace(&mut has_waited, true) && self.format() != Format::Json {
                        warn(&format!("{}; waiting for a free connection", it.message));
                    }
                }
                connected => return connected,
            }
            tokio::time::sleep(RETRY_PAUSE.mul_f64(rand::random_range(1.0..4.0))).await;
        }
    }

    fn target(&self, store: &Store) -> Result<Target, Failure> {
        Ok(match store.is_endpoint_list() {
            true => Target::Cluster(self.client_of(store)?),
            false => Target::Engine(store.secret_url().parse()?),
        })
    }
}

/// The pause between two connection attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The cluster or engine to connect to. It is resolved once, because that can prompt for a
/// password.
enum Target {
    Cluster(Client),
    Engine(EngineUrl),
}

impl Target {
    /// Makes one connection attempt, limited by both `limit` and the request timeout.
    async fn connect(&self, global: &GlobalArguments, limit: Duration) -> Result<Althing, Failure> {
        // The library logs an engine's weak settings.
        init_warnings(global.format());

        let url = match self {
            Self::Engine(url) => url,
            Self::Cluster(client) => {
                let began = Instant::now();
                // This URL already contains the request timeout.
                let opened = connect_with_timeout(client.engine_url(), limit).await;
                let Err(failure) = opened else { return opened };
                let rest = limit.min(global.timeout()).saturating_sub(began.elapsed());
                let rest = rest.max(DIAGNOSIS_TIME_MIN);
                return Err(diagnose_cluster(client, rest).await.unwrap_or(failure));
            }
        };
        let althing = connect_with_timeout(url.clone(), limit.min(global.timeout())).await?;
        if althing.guarantees().reach == Reach::Process {
            return Err(in_process_failure());
        }
        Ok(althing)
    }
}

/// Gives a request up after `limit`, which is the value of `--timeout`.
pub(crate) async fn answer_within<T, E: Into<Failure>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Failure> {
    let answer = timeout(limit, request).await.map_err(|_| {
        Failure::new(Kind::Unknown, format!("the engine has not answered in {limit:?}"))
            .hint("check the engine, or raise --timeout; if this was a write, it may have happened")
    })?;
    answer.map_err(Into::into)
}

pub(crate) fn in_process_failure() -> Failure {
    Failure::usage("an in-process engine cannot be shared with other processes")
        .hint("use `sqlite:FILE` to coordinate processes on one machine")
}

/// Minimum time for diagnosing a failed connection, even if the deadline has passed.
const DIAGNOSIS_TIME_MIN: Duration = Duration::from_secs(1);

async fn connect_with_timeout(url: EngineUrl, limit: Duration) -> Result<Althing, Failure> {
    let awaited = match PasswordSource::take(&mut url.clone()) {
        Ok(Some(source)) => format!("a server, or for the password from {source:?}"),
        _ => "a server".to_owned(),
    };
    // Without the box, the futures of a command nest too deeply for the compiler.
    let opened = timeout(limit, Box::pin(Althing::connect_with(url))).await;
    let althing = opened.map_err(|_| {
        let message = format!("timed out after {limit:?} waiting for {awaited}");
        let hint = "check that the server is running, or raise --timeout (and --wait, if set)";
        Failure::new(Kind::Unreachable, message).hint(hint)
    })?;
    Ok(althing.inspect(crate::monitoring::follow)?)
}

/// Diagnoses a failed connection with the command's own client. The library's errors name URL
/// options, which the user did not write.
async fn diagnose_cluster(client: &Client, limit: Duration) -> Option<Failure> {
    match timeout(limit, client.call(Effect::Read, fetch_status)).await.ok()? {
        Ok(status) if status.leader == 0 => Some(
            Failure::new(Kind::NoLeader, "the cluster has no leader")
                .hint("`althing server status` shows which nodes are up; a majority is required"),
        ),
        Ok(_) => None,
        // etcd can reserve the status for root, so this denial is not why opening failed.
        Err(failure) if failure.message == PERMISSION_DENIED => None,
        Err(failure) => Some(failure),
    }
}

/// Maps a library error to a message and an exit code.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Input | ErrorKind::Unsupported => Kind::Usage,
            ErrorKind::Denied => Kind::Denied,
            ErrorKind::Unreachable => Kind::Unreachable,
            ErrorKind::Unknown => Kind::Unknown,
            ErrorKind::NotFound => Kind::NotFound,
            ErrorKind::Busy => Kind::Busy,
            ErrorKind::Lost => Kind::Lost,
            _ => Kind::Other,
        };
        let mut failure = Self::new(kind, error.message());
        failure.is_full = error.is_full();
        if let Some(source) = std::error::Error::source(&error) {
            failure = failure.cause(root_cause(source));
        }
        match error.next_step() {
            // A script can follow the first line, which names the command that prints it.
            Some(step) => failure.hint(step.split_once(":\n").map_or(step, |it| it.0)),
            None => failure,
        }
    }
}
