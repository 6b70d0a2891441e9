//! Converts etcd's settings to those of a node, in etcd's units and with its defaults.

use std::path::PathBuf;
use std::time::Duration;

use althing_node::client::TokenSettings;
use althing_node::{Options, Retention, Settings, TlsFiles};

use super::values::Values;
use super::{cluster, log, network, tls};
use crate::failure::Failure;
use crate::input;
use crate::server::{Launch, ListenAddresses, holds_etcd_data, new_restore};
use crate::settings::{AuthTokenSetting, size, tokens};

/// The converted settings.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) launch: Launch,
    /// The certificates that the start creates.
    pub(super) generated: Vec<TlsFiles>,
    /// Lines for the log.
    pub(super) warnings: Vec<String>,
}

/// Why the settings are converted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Serve,
    /// etcd's data in the folder counts as imported.
    Check,
}

/// Validates and converts the settings. Reads the data folder, but does not change it.
pub(super) fn server(values: &Values, purpose: Purpose) -> Result<Server, Failure> {
    let (server, problems) = server_with_problems(values, purpose);
    problems.into_iter().next().map_or(Ok(server), Err)
}

/// Like [`server`], but goes on after a problem. A node must not run if there is any.
pub(super) fn server_with_problems(values: &Values, purpose: Purpose) -> (Server, Vec<Failure>) {
    let mut node = Settings::new(name(values), data_folder(values), Vec::new());
    node.client_threads = althing_node::recommended_client_threads();
    let mut warnings = Vec::new();
    let mut problems = Vec::new();
    let has_data = althing_node::has_data(&node.data);
    let awaits_import = purpose == Purpose::Check
        && holds_etcd_data(&node.data)
        && (!has_data || matches!(new_restore(&node.data), Ok(Some(_))));
    let ignored = values.check(has_data || awaits_import, &mut problems);
    if !ignored.is_empty() {
        warnings.push(format!("these settings have no effect: {}", ignored.join(", ")));
    }
    if values.is_true("enable-v2") {
        let why = "--enable-v2 has no effect: clients of the v2 API get 404, and lose their keys";
        warnings.push(why.to_owned());
    }
    if values.text("wal-dir").is_some() {
        warnings.push("--wal-dir only serves a restore: the log is in the data folder".to_owned());
    }
    let is_quota_default =
        matches!(values.parse("quota-backend-bytes", parse_integer), Ok(None | Some(0)));
    let launch = Launch {
        node,
        options: options(values),
        addresses: ListenAddresses::default(),
        is_quota_default,
    };
    let mut server = Server { launch, generated: Vec::new(), warnings };
    for step in [network::configure, tls::configure_clients, tls::configure_peers] {
        problems.extend(step(values, &mut server).err());
    }
    let node = &mut server.launch.node;
    let parse_origins = |text: &str| text.parse().map_err(|error| format!("{error}"));
    let steps = [
        configure_consensus(values, node),
        configure_store(values, node),
        configure_limits(values, node),
        tls::policy(values).map(|it| node.tls_policy = it),
        token_settings(values).map(|it| node.tokens = it),
        values.parse("cors", parse_origins).map(|it| node.allowed_origins = it.unwrap_or_default()),
        cluster::configure(values, node, awaits_import).and_then(|()| {
            let inconsistent = |error| Failure::usage("the settings are inconsistent").cause(error);
            node.validate().map_err(inconsistent)
        }),
        log::level(values).map(drop),
    ];
    problems.extend(steps.into_iter().filter_map(Result::err));
    if node.name != name(values) {
        server
            .warnings
            .push(format!("the member keeps the name `{}` from its data folder", node.name));
    }
    (server, problems)
}

pub(super) fn name(values: &Values) -> &str {
    values.text("name").unwrap_or("default")
}

pub(super) fn data_folder(values: &Values) -> PathBuf {
    values.text("data-dir").map_or_else(|| format!("{}.etcd", name(values)), str::to_owned).into()
}

fn options(values: &Values) -> Options {
    // A threshold of a warning is no reason to refuse a start.
    let time = |flag| humantime::parse_duration(values.text(flag)?).ok().filter(|it| !it.is_zero());
    let mut options = Options::default();
    options.follows_etcd = true;
    options.slow_apply = time("warning-apply-duration").unwrap_or(options.slow_apply);
    options.slow_request = time("warning-unary-request-duration").unwrap_or(options.slow_request);
    options
}

fn configure_consensus(values: &Values, node: &mut Settings) -> Result<(), Failure> {
    let protocol = input::normalize(&values.consensus);
    if !protocol.is_empty() {
        let invalid = |cause| Failure::usage("invalid value of ALTHING_CONSENSUS").cause(cause);
        node.consensus = protocol.parse().map_err(invalid)?;
    }
    Ok(())
}

fn configure_store(values: &Values, node: &mut Settings) -> Result<(), Failure> {
    let milliseconds = |text: &str| match parse_integer(text)? {
        count @ 1..=50_000 => Ok(Duration::from_millis(count.unsigned_abs())),
        _ => Err("expected 1 to 50000 milliseconds".to_owned()),
    };
    if let Some(time) = values.parse("heartbeat-interval", milliseconds)? {
        node.heartbeat_interval = time;
    }
    if let Some(time) = values.parse("election-timeout", milliseconds)? {
        node.election_timeout = time;
    }
    match values.parse("quota-backend-bytes", parse_integer)? {
        None | Some(0) => {}
        Some(..0) => node.quota_bytes = i64::MAX.unsigned_abs(),
        Some(bytes) => node.quota_bytes = bytes.unsigned_abs(),
    }
    if let Some(time) = values.parse("corrupt-check-time", parse_interval)?.flatten() {
        node.corrupt_check_time = time;
    }
    if let Some(time) = values.parse("watch-progress-notify-interval", parse_interval)?.flatten() {
        node.limits.watch_progress_interval = time;
    }
    let counts_revisions = values.parse("auto-compaction-mode", |text| match text {
        "periodic" => Ok(false),
        "revision" => Ok(true),
        _ => Err("expected `periodic` or `revision`".to_owned()),
    })?;
    let retention = |text: &str| parse_retention(text, counts_revisions.unwrap_or(false));
    node.retention =
        values.parse("auto-compaction-retention", retention)?.unwrap_or(Retention::All);
    Ok(())
}

fn configure_limits(values: &Values, node: &mut Settings) -> Result<(), Failure> {
    // etcd's flags are unsigned, and zero rejects every write.
    let positive = |text: &str| {
        let number = u64::try_from(parse_integer(text)?).ok().filter(|number| *number > 0);
        number.ok_or_else(|| "expected at least 1".to_owned())
    };
    if let Some(bytes) = values.parse("max-request-bytes", |it| size::write_limit(positive(it)?))? {
        node.limits.write_bytes = bytes;
    }
    if let Some(count) = values.parse("max-txn-ops", positive)? {
        node.limits.txn_operations = count.try_into().unwrap_or(usize::MAX);
    }
    // etcd has no such limit, and a cluster often has one user for all its clients.
    node.limits.requests_per_user = 0;
    Ok(())
}

fn token_settings(values: &Values) -> Result<TokenSettings, Failure> {
    let seconds = values.parse("auth-token-ttl", parse_integer)?.filter(|seconds| *seconds > 0);
    let ttl = Duration::from_secs(seconds.map_or(300, i64::unsigned_abs).min(u32::MAX.into()));
    match values.parse("auth-token", tokens::parse)? {
        Some(jwt @ AuthTokenSetting::Jwt { .. }) => jwt.load_settings(),
        _ => AuthTokenSetting::Simple { ttl }.load_settings(),
    }
}

fn parse_retention(text: &str, counts_revisions: bool) -> Result<Retention, String> {
    let time = match parse_integer(text) {
        Ok(0) => None,
        Ok(count @ 1..) if counts_revisions => return Ok(Retention::Revisions(count)),
        Ok(hours @ 1..) => parse_interval(&format!("{hours}h"))?,
        // etcd takes a duration as that many nanoseconds of revisions.
        _ if counts_revisions => {
            let time = parse_interval(text)?.map(|time| i64::try_from(time.as_nanos()));
            return Ok(time.and_then(Result::ok).map_or(Retention::All, Retention::Revisions));
        }
        _ => parse_interval(text)?,
    };
    Ok(time.map_or(Retention::All, Retention::Time))
}

/// Parses a Go duration. Zero is `None`, and other values are raised to etcd's shortest interval.
fn parse_interval(text: &str) -> Result<Option<Duration>, String> {
    const MIN: Duration = Duration::from_millis(100);
    const MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());
    let time = humantime::parse_duration(text).ok().filter(|time| *time <= MAX);
    let time = time.ok_or("expected a duration such as 5s or 1h30m")?;
    Ok((!time.is_zero()).then(|| time.max(MIN)))
}

fn parse_integer(text: &str) -> Result<i64, String> {
    input::normalize(text).parse().map_err(|_| "expected an integer without a unit".to_owned())
}
