//! Converts etcd's settings to those of a node, in etcd's units and with its defaults.

use std::path::PathBuf;
use std::time::Duration;

use althing_node::client::TokenSettings;
use althing_node::{Retention, Settings, TlsFiles, TlsPolicy};

use super::cluster::{self, PEER_URL_DEFAULT};
use super::url::{ClientUrl, Url};
use super::values::Values;
use crate::failure::Failure;
use crate::input;
use crate::server::{ListenAddresses, holds_etcd_data};
use crate::settings::{AuthTokenSetting, size, tokens};

/// Everything that is needed to run a node.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) node: Settings,
    pub(super) addresses: ListenAddresses,
    pub(super) log_level: &'static str,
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
pub(super) fn server(values: &Values) -> Result<Server, Failure> {
    let (server, problems) = server_with_problems(values, Purpose::Serve);
    problems.into_iter().next().map_or(Ok(server), Err)
}

/// Like [`server`], but goes on after a problem. A node must not run if there is any.
pub(super) fn server_with_problems(values: &Values, purpose: Purpose) -> (Server, Vec<Failure>) {
    let name = values.text("name").unwrap_or("default");
    let data = values.text("data-dir").map_or_else(|| format!("{name}.etcd"), str::to_owned);
    let mut node = Settings::new(name, data, Vec::new());
    node.client_threads = althing_node::recommended_client_threads();
    let mut warnings = Vec::new();
    let mut problems = Vec::new();
    let has_data = althing_node::has_data(&node.data);
    let awaits_import = purpose == Purpose::Check && !has_data && holds_etcd_data(&node.data);
    let ignored = values.check(has_data || awaits_import, &mut problems);
    if !ignored.is_empty() {
        warnings.push(format!("these settings have no effect: {}", ignored.join(", ")));
    }
    if values.is_true("enable-v2") {
        let why = "--enable-v2 has no effect: clients of the v2 API get 404, and lose their keys";
        warnings.push(why.to_owned());
    }
    let mut addresses = ListenAddresses::default();
    let mut log_level = "info";
    let parse_origins = |text: &str| text.parse().map_err(|error| format!("{error}"));
    let steps = [
        configure_consensus(values, &mut node),
        configure_network(values, &mut node, &mut warnings).map(|it| addresses = it),
        configure_store(values, &mut node),
        configure_limits(values, &mut node),
        tls_policy(values).map(|it| node.tls_policy = it),
        token_settings(values).map(|it| node.tokens = it),
        values.parse("cors", parse_origins).map(|it| node.allowed_origins = it.unwrap_or_default()),
        cluster::configure(values, &mut node, awaits_import).and_then(|()| {
            let inconsistent = |error| Failure::usage("the settings are inconsistent").cause(error);
            node.validate().map_err(inconsistent)
        }),
        values.parse("log-level", parse_log_level).map(|it| log_level = it.unwrap_or(log_level)),
    ];
    problems.extend(steps.into_iter().filter_map(Result::err));
    if node.name != name {
        warnings.push(format!("the member keeps the name `{}` from its data folder", node.name));
    }
    let log_level = if values.is_true("debug") { "debug" } else { log_level };
    (Server { node, addresses, log_level, warnings }, problems)
}

fn configure_consensus(values: &Values, node: &mut Settings) -> Result<(), Failure> {
    let protocol = input::normalize(&values.consensus);
    if !protocol.is_empty() {
        let invalid = |cause| Failure::usage("invalid value of ALTHING_CONSENSUS").cause(cause);
        node.consensus = protocol.parse().map_err(invalid)?;
    }
    Ok(())
}

/// Sets the TLS files and the advertised client URLs. As in etcd, the scheme of a URL decides
/// whether it uses TLS.
fn configure_network(
    values: &Values,
    node: &mut Settings,
    warnings: &mut Vec<String>,
) -> Result<ListenAddresses, Failure> {
    let urls = |key, default| {
        let default = || ClientUrl::parse_list(default).unwrap_or_default();
        values.parse(key, ClientUrl::parse_list).map(|urls| urls.unwrap_or_else(default))
    };
    let mut clients = urls("listen-client-urls", "http://localhost:2379")?;
    let advertised = values.parse("advertise-client-urls", ClientUrl::parse_list)?;
    node.advertise_client =
        advertised.as_ref().unwrap_or(&clients).iter().map(ClientUrl::to_string).collect();
    clients.extend(urls("listen-client-http-urls", "")?);
    let peers = values.parse("listen-peer-urls", Url::parse_list)?;
    let peers = peers.or_else(|| Url::parse_list(PEER_URL_DEFAULT).ok()).unwrap_or_default();
    let addresses = ListenAddresses {
        client: distinct(clients.iter().map(ClientUrl::listen_address)),
        peer: distinct(peers.iter().map(Url::listen_address)),
        metrics: distinct(urls("listen-metrics-urls", "")?.iter().map(ClientUrl::listen_address)),
    };
    let is_peer_tls = peers[0].is_tls;
    if peers.iter().any(|url| url.is_tls != is_peer_tls) {
        return Err(Failure::usage("--listen-peer-urls mixes http and https")
            .cause("all members or none must use TLS between peers"));
    }
    if addresses.client.iter().chain(&addresses.metrics).any(|address| !address.is_plain) {
        let files = ["cert-file", "key-file", "trusted-ca-file", "client-crl-file"];
        node.client_tls = Some(tls_files(values, files, values.is_true("client-cert-auth"))?);
    }
    if is_peer_tls {
        let files = ["peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-crl-file"];
        node.peer_tls = Some(tls_files(values, files, true)?);
    }
    let clients = clients.iter().filter_map(|url| match url {
        ClientUrl::Tcp(url) => Some(url),
        ClientUrl::Unix { .. } => None,
    });
    let exposed = clients.chain(&peers).filter(|it| !it.is_tls && !it.address.is_loopback());
    warnings.extend(exposed.map(|url| format!("other machines can reach {url} without TLS")));
    Ok(addresses)
}

fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}

fn tls_files(
    values: &Values,
    [certificate, key, authorities, revoked]: [&str; 4],
    needs_authorities: bool,
) -> Result<TlsFiles, Failure> {
    let optional = |flag: &str| values.text(flag).map(PathBuf::from);
    let required = |flag: &str| {
        optional(flag).ok_or_else(|| {
            Failure::usage(format!("--{flag} is missing for an https URL"))
                .cause("Althing neither generates certificates at startup nor trusts system CAs")
                .hint("`althing certificate` creates the files")
        })
    };
    Ok(TlsFiles {
        certificate: required(certificate)?,
        key: required(key)?,
        authorities: match needs_authorities || optional(revoked).is_some() {
            true => Some(required(authorities)?),
            false => optional(authorities),
        },
        revoked: optional(revoked),
    })
}

fn tls_policy(values: &Values) -> Result<TlsPolicy, Failure> {
    let is_tls13 = |text: &str| match text {
        "TLS1.2" => Ok(false),
        "TLS1.3" => Ok(true),
        _ => Err("expected TLS1.2 or TLS1.3".to_owned()),
    };
    // Go has older names for the ChaCha20 suites, without the hash.
    let iana_name = |name: &str| match name.ends_with("POLY1305") {
        true => format!("{name}_SHA256"),
        false => name.to_owned(),
    };
    let suites = input::split_list(values.text("cipher-suites").unwrap_or_default());
    Ok(TlsPolicy {
        disables_tls12: values.parse("tls-min-version", is_tls13)? == Some(true),
        disables_tls13: values.parse("tls-max-version", is_tls13)? == Some(false),
        tls12_cipher_suites: suites.map(iana_name).collect(),
        ignores_common_names: !values.is_true("client-cert-auth"),
    })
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
    let parse = |text: &str| {
        // The public key derives from the private one.
        let parts = input::split_list(text).filter(|part| !part.starts_with("pub-key="));
        tokens::parse(&parts.collect::<Vec<_>>().join(","))
    };
    let seconds = values.parse("auth-token-ttl", parse_integer)?.filter(|seconds| *seconds > 0);
    let ttl = Duration::from_secs(seconds.map_or(300, i64::unsigned_abs).min(u32::MAX.into()));
    match values.parse("auth-token", parse)? {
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

fn parse_log_level(text: &str) -> Result<&'static str, String> {
    match &*input::normalize(text) {
        "debug" => Ok("debug"),
        "info" => Ok("info"),
        "warn" => Ok("warn"),
        "error" | "dpanic" | "panic" | "fatal" => Ok("error"),
        _ => Err("expected debug, info, warn, error, panic or fatal".to_owned()),
    }
}
