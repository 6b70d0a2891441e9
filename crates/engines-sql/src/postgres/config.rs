//! Parses a URL into connection settings. Accepts a subset of libpq's URL parameters.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::{Error, ErrorKind};
use percent_encoding::percent_decode_str;
use rand::seq::SliceRandom as _;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts};

use crate::sql::REQUEST_TIMEOUT;

pub(super) const DEFAULT_PORT: u16 = 5432;

/// The parameters that the driver parses. As in libpq, they override the other parts of the URL.
const DRIVER_PARAMETERS: [&str; 18] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "host",
    "hostaddr",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "password",
    "port",
    "sslnegotiation",
    "target_session_attrs",
    "tcp_user_timeout",
    "user",
];

const DEFAULTS: [(&str, &str); 5] = [
    ("application_name", "althing"),
    ("keepalives_idle", "10"),
    ("keepalives_interval", "5"),
    ("keepalives_retries", "3"),
    ("tcp_user_timeout", "20000"),
];

type Settings = BTreeMap<&'static str, String>;

/// Removes the connection parameters from a URL, except the TLS options. Returns the settings of
/// each host, in the order in which a client tries them.
pub(super) fn from_url(url: &mut EngineUrl) -> Result<Vec<Config>, Error> {
    let mut settings = Settings::from(DEFAULTS.map(|(name, value)| (name, value.to_owned())));
    settings.extend(url_settings(url));
    settings.extend(url.take("keepalives_count").map(|count| ("keepalives_retries", count)));
    settings.extend(DRIVER_PARAMETERS.into_iter().filter_map(|name| Some((name, url.take(name)?))));
    let local = settings.get("hostaddr").map_or("localhost", String::as_str).to_owned();
    let hosts = settings.entry("host").or_insert(local).split(',').count();
    if hosts > 1 {
        settings.entry("target_session_attrs").or_insert_with(|| "read-write".to_owned());
    }
    let host = |index| parse(&settings_of_host(&settings, index, hosts)?);
    let mut configs = (0..hosts).map(host).collect::<Result<Vec<_>, Error>>()?;
    if configs[0].get_load_balance_hosts() == LoadBalanceHosts::Random {
        configs.shuffle(&mut rand::rng());
    }
    Ok(configs)
}

/// Keeps one element of each list. As in libpq, a single port is that of all hosts.
fn settings_of_host(settings: &Settings, index: usize, hosts: usize) -> Result<Settings, Error> {
    let mut own = settings.clone();
    for name in ["host", "hostaddr", "port"] {
        let Some(list) = settings.get(name) else { continue };
        let values: Vec<&str> = list.split(',').collect();
        if values.len() == hosts {
            own.insert(name, values[index].to_owned());
        } else if name != "port" || values.len() > 1 {
            let message = format!("the URL needs one `{name}` for each of its {hosts} hosts");
            return Err(Error::new(ErrorKind::Input, message));
        }
    }
    Ok(own)
}

fn parse(settings: &Settings) -> Result<Config, Error> {
    let quote = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
    let pairs = settings.iter().map(|(name, value)| format!("{name}='{}' ", quote(value)));
    // The driver's error names the parameter and not its value.
    let mut config: Config = pairs.collect::<String>().parse().map_err(|error| {
        Error::new(ErrorKind::Input, "an option of the URL has an invalid value").with_source(error)
    })?;
    // A name can have several addresses, and an unresponsive one must leave time for the next.
    let wanted = config.get_connect_timeout().copied().unwrap_or(Duration::from_secs(3));
    config.connect_timeout(wanted.min(REQUEST_TIMEOUT));
    Ok(config)
}

/// Returns the settings given in the URL's authority and path.
fn url_settings(url: &EngineUrl) -> Settings {
    let hosts = url.hosts().iter();
    // A percent-encoded host is the folder of a Unix socket.
    let names = hosts.clone().map(|host| percent_decode_str(&host.name).decode_utf8_lossy());
    let ports = hosts.map(|host| host.port.unwrap_or(DEFAULT_PORT).to_string());
    let password = url.password().map(str::to_owned).or_else(|| std::env::var("PGPASSWORD").ok());
    let mut settings = Settings::from([
        ("host", names.collect::<Vec<_>>().join(",")),
        ("port", ports.collect::<Vec<_>>().join(",")),
        ("user", url.user().unwrap_or_default().to_owned()),
        ("channel_binding", std::env::var("PGCHANNELBINDING").unwrap_or_default()),
        ("dbname", url.path().trim_start_matches('/').to_owned()),
    ]);
    settings.retain(|_, value| !value.is_empty());
    settings.extend(password.map(|password| ("password", password)));
    settings
}

/// Formats the configured hosts and ports for error messages.
pub(super) fn format_hosts(configs: &[Config]) -> String {
    let servers = configs.iter().map(|config| {
        let name = match &config.get_hosts()[0] {
            Host::Tcp(name) => name.clone(),
            Host::Unix(folder) => folder.display().to_string(),
        };
        althing_engine_api::Host { name, port: config.get_ports().first().copied() }.to_string()
    });
    servers.collect::<Vec<_>>().join(",")
}
