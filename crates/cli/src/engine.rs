//! The `--engine` option: connects the library to the cluster or to an engine URL.

use std::time::{Duration, Instant};

use althing::engine::Reach;
use althing::{Althing, EngineUrl, Error, ErrorKind, Guard};
use clap::Args;
use tokio::time::timeout;

use crate::client::{Client, Effect, PERMISSION_DENIED, fetch_status};
use crate::failure::{Failure, Kind, root_cause};
use crate::global::GlobalArguments;
use crate::lease_id;
use crate::logging::init_logging;
use crate::output::{Format, redact, shell_quote, warn};

/// The `--engine` option.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct EngineArguments {
    /// Use this engine: sqlite:FILE, postgres://USER@HOST/DB, mysql://USER@HOST/DB, redis://HOST,
    /// redis+sentinel://A,B,C/SERVICE, redis+cluster://A,B,C or etcd://A,B,C. Locks also take
    /// zookeeper://A,B,C, and queues amqp://HOST, nats://HOST and kafka://HOST. The default is the
    /// cluster; jobs without --endpoints use a local file. Put a URL with a password in the
    /// environment: other users can read command lines
    #[arg(long, value_name = "URL", env = "ALTHING_ENGINE", hide_env_values = true)]
    engine: Option<String>,
}

impl EngineArguments {
    /// Returns the option as if it had this value.
    pub(crate) fn from_url(url: &str) -> Self {
        Self { engine: Some(url.to_owned()) }
    }

    /// Returns whether an engine URL was given.
    pub(crate) fn has_url(&self) -> bool {
        self.engine.is_some()
    }

    /// Returns ` --engine URL` without a password, unless the environment has that URL.
    pub(crate) fn to_option(&self) -> String {
        let url =
            self.engine.as_ref().filter(|it| std::env::var("ALTHING_ENGINE").as_ref() != Ok(it));
        url.map(|it| format!(" --engine {}", shell_quote(&redact(it)))).unwrap_or_default()
    }

    /// Returns the given URL without its passwords. Unlike a redacted one, it still works.
    pub(crate) fn url_without_passwords(&self) -> Option<String> {
        self.engine.as_deref().map(without_passwords)
    }

    /// Returns the URL of the engine, or of the cluster. May prompt for a password.
    pub(crate) fn url(&self, global: &GlobalArguments) -> Result<EngineUrl, Failure> {
        Ok(match self.target(global)? {
            Target::Engine(url) => url,
            Target::Cluster(client) => client.engine_url(),
        })
    }

    /// Formats the guard's lease ID. On the cluster it uses the format of `althing lease`.
    pub(crate) fn format_lease_id(&self, guard: &Guard) -> String {
        let id = lease_id::parse(guard.lease()).ok().filter(|_| self.engine.is_none());
        id.map_or_else(|| guard.lease().to_owned(), lease_id::show)
    }

    /// Connects to the engine with one attempt.
    pub(crate) async fn connect(&self, global: &GlobalArguments) -> Result<Althing, Failure> {
        self.target(global)?.connect(global, Duration::MAX).await
    }

    /// Connects to the engine, retrying for `limit` while it is unreachable. Also returns the time
    /// that was left for the successful attempt.
    pub(crate) async fn connect_with_retries(
        &self,
        global: &GlobalArguments,
        limit: Duration,
    ) -> Result<(Althing, Duration), Failure> {
        let (target, began) = (self.target(global)?, Instant::now());
        let (mut rest, mut previous) = (limit, None);
        loop {
            let failure = match target.connect(global, rest).await {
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
            if previous.is_none() && global.format() != Format::Json {
                warn(&format!("{}; retrying until --wait expires", failure.message));
            }
            previous = Some(failure);
            tokio::time::sleep(RETRY_PAUSE.min(left)).await;
            // Rounding up leaves the last attempt enough time to succeed.
            rest = Duration::from_secs(left.as_secs() + 1).min(limit);
        }
    }

    fn target(&self, global: &GlobalArguments) -> Result<Target, Failure> {
        Ok(match &self.engine {
            Some(url) => Target::Engine(url.parse()?),
            None => Target::Cluster(global.client()?),
        })
    }
}

/// Takes a URL that parses, so that its password has no `?`.
fn without_passwords(url: &str) -> String {
    let (location, query) = url.trim().split_once('?').unwrap_or_else(|| (url.trim(), ""));
    let mut plain = match location
        .split_once("://")
        .and_then(|(it, rest)| Some((it, rest.rsplit_once('@')?)))
    {
        Some((scheme, (login, rest))) => match login.split(':').next().unwrap_or_default() {
            "" => format!("{scheme}://{rest}"),
            user => format!("{scheme}://{user}@{rest}"),
        },
        None => location.to_owned(),
    };
    let is_public = |pair: &&str| {
        let pair = percent_encoding::percent_decode_str(pair).decode_utf8_lossy();
        !pair.is_empty() && redact(&pair) == pair
    };
    for (index, pair) in query.split('&').filter(is_public).enumerate() {
        plain.extend([if index == 0 { "?" } else { "&" }, pair]);
    }
    plain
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
        // The library logs an engine's weak settings. With JSON, stderr carries errors only.
        init_logging(if global.format() == Format::Json { "off" } else { "warn" });
        let althing = connect_with_timeout(url.clone(), limit.min(global.timeout())).await?;
        if althing.guarantees().reach == Reach::Process {
            return Err(in_process_failure());
        }
        Ok(althing)
    }
}

pub(crate) fn in_process_failure() -> Failure {
    Failure::usage("an in-process engine cannot be shared with other processes")
        .hint("use `sqlite:FILE` to coordinate processes on one machine")
}

/// Minimum time for diagnosing a failed connection, even if the deadline has passed.
const DIAGNOSIS_TIME_MIN: Duration = Duration::from_secs(1);

async fn connect_with_timeout(url: EngineUrl, limit: Duration) -> Result<Althing, Failure> {
    let opened = timeout(limit, Althing::connect_with(url)).await;
    let althing = opened.map_err(|_| {
        let message = format!("timed out after {limit:?} waiting for a server");
        let hint = "check that the server is running, or raise --timeout (and --wait, if set)";
        Failure::new(Kind::Unreachable, message).hint(hint)
    })?;
    Ok(althing?)
}

/// Diagnoses a failed connection with the command's own client. The library's errors name URL
/// options, which the user did not write.
async fn diagnose_cluster(client: &Client, limit: Duration) -> Option<Failure> {
    match timeout(limit, client.call(Effect::Read, fetch_status)).await.ok()? {
        Ok(status) if status.leader == 0 => Some(
            Failure::new(Kind::NoLeader, "the cluster has no leader")
                .hint("`althing status` shows which nodes are up; a majority is required"),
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

#[test]
fn a_url_loses_only_its_passwords() {
    for (url, plain) in [
        ("mysql://app:a:b@c@db/app?prefix=x", "mysql://app@db/app?prefix=x"),
        ("redis://:a@db?sentinel_password=b&replicas=1", "redis://db?replicas=1"),
        ("postgres://db/app?pass%77ord=a", "postgres://db/app"),
        ("sqlite:a@b.db", "sqlite:a@b.db"),
    ] {
        assert_eq!(without_passwords(url), plain);
    }
}
