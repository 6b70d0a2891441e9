//! Translates the URLs of SQLAlchemy, Django, Celery and redis-py into those of Althing.

use super::{invalid, trim};
use crate::Error;

/// The options of redis-py that concern only the application's own client.
const REDIS_PY_OPTIONS: [&str; 9] = [
    "decode_responses",
    "encoding",
    "health_check_interval",
    "max_connections",
    "protocol",
    "retry_on_timeout",
    "socket_connect_timeout",
    "socket_keepalive",
    "socket_timeout",
];

/// Returns Althing's URL for the same database. The engine reports what is left unknown.
///
/// # Errors
/// SQLAlchemy has masked the password.
pub fn translate_url(text: &str) -> Result<String, Error> {
    let Some((scheme, rest)) = trim(text).split_once(':') else { return Ok(text.to_owned()) };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    if location.contains(":***@") {
        return Err(invalid("the URL has `***` in place of its password".to_owned())
            .with_hint("write the password, or pass SQLAlchemy's `engine.url` without `str`"));
    }

    let written_scheme = scheme.to_lowercase();
    let mut scheme = translate_scheme(&written_scheme);
    let mut location = location.to_owned();
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let mut options = Vec::from_iter(pairs.filter_map(|pair| translate_option(scheme, pair)));

    if scheme == "unix" {
        let address = location.strip_prefix("//").unwrap_or(&location);
        let (login, socket) = address.split_at(address.rfind('@').map_or(0, |at| at + 1));
        options.push(format!("socket={socket}"));
        location = format!("//{login}");
        scheme = "redis";
    }

    // Only SQLAlchemy names a driver, and its path starts after the third slash.
    let names_driver = scheme != written_scheme;
    if let ("sqlite", true, Some(path)) = (scheme, names_driver, location.strip_prefix("///")) {
        location = path.replace("//", "/");
    }

    if is_redis(scheme) {
        // As in redis-py, the option wins over the path.
        for option in options.extract_if(.., |option| database_of(option).is_some()) {
            let database = database_of(&option).unwrap_or_default();
            location = format!("{}/{database}", without_database(&location));
        }
    }

    let separator = if options.is_empty() { "" } else { "?" };
    Ok(format!("{scheme}:{location}{separator}{}", options.join("&")))
}

/// Leaves out the driver, as in `postgresql+psycopg`.
fn translate_scheme(scheme: &str) -> &str {
    let (database, driver) = scheme.split_once('+').unwrap_or((scheme, ""));
    match (database, driver) {
        // The engine knows it, and the command has always shown it as it is written.
        ("postgresql", "") => scheme,
        ("postgres" | "postgresql" | "postgis", _) => "postgres",
        ("mysql" | "mariadb", _) => "mysql",
        ("sqlite", "pysqlite" | "aiosqlite") => "sqlite",
        ("pyamqp", "") => "amqp",
        _ => scheme,
    }
}

/// Returns `None` for an option that concerns only the application's own client.
fn translate_option(scheme: &str, pair: &str) -> Option<String> {
    let (name, value) = pair.split_at(pair.find('=').unwrap_or(pair.len()));
    let is_of_redis_py = (is_redis(scheme) || scheme == "unix") && REDIS_PY_OPTIONS.contains(&name);

    let own_name = match (scheme, name) {
        _ if is_of_redis_py => return None,
        ("mysql", "charset") | ("sqlite", "check_same_thread") => return None,
        ("postgres" | "postgresql", "client_encoding") => return None,
        ("postgres" | "postgresql", "ssl") => "sslmode",
        ("mysql", "unix_socket") => "socket",
        ("rediss" | "valkeys", "ssl_ca_certs") => "ca",
        ("rediss" | "valkeys", "ssl_certfile") => "cert",
        ("rediss" | "valkeys", "ssl_keyfile") => "key",
        _ => name,
    };
    Some(format!("{own_name}{value}"))
}

fn is_redis(scheme: &str) -> bool {
    matches!(scheme, "redis" | "rediss" | "valkey" | "valkeys")
}

fn database_of(option: &str) -> Option<&str> {
    let number = option.strip_prefix("db=")?;
    (!number.is_empty() && is_digits(number)).then_some(number)
}

fn without_database(location: &str) -> &str {
    match location.rsplit_once('/') {
        // The second slash of `//` begins the host.
        Some((server, path)) if server != "/" && is_digits(path) => server,
        _ => location,
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}
