//! Maps Redis errors to [`Error`].

use althing_engine_api::{Error, ErrorKind};
use redis::{ErrorKind as Kind, RedisError};

use super::server::Server;

const NOT_RUNNING_HINT: &str = "is Redis running there? Check the host and the port";

/// Returns the error for a connection attempt that timed out.
pub(super) fn connect_timeout_error(server: &Server) -> Error {
    let error =
        Error::new(ErrorKind::Unreachable, format!("{} cannot be reached", server.address()));
    match server.uses_tls() {
        true => {
            error.with_hint("does that port use TLS? If not, use `redis:` instead of `rediss:`")
        }
        false => error.with_hint(NOT_RUNNING_HINT),
    }
}

/// Returns the error for a request that timed out.
pub(super) fn response_timeout_error(server: &Server) -> Error {
    Error::new(
        ErrorKind::Unknown,
        format!("timed out waiting for a response from {}", server.address()),
    )
}

/// Returns whether a new connection may avoid the error.
pub(super) fn is_connection_error(error: &RedisError) -> bool {
    // After a failover, the host name may resolve to the new primary.
    error.is_io_error() || code(error) == "READONLY"
}

/// Maps a Redis error. `was_sent` means that the server may have executed the request.
pub(super) fn from_redis(server: &Server, error: RedisError, was_sent: bool) -> Error {
    let (kind, what, hint) = match error.kind() {
        Kind::Io if was_sent => {
            (ErrorKind::Unknown, "closed the connection before it responded", "")
        }
        Kind::Io if error.to_string().contains("certificate") => (
            ErrorKind::Denied,
            "presented an untrusted certificate",
            "pass the CA certificate in the URL: `?ca=FILE`",
        ),
        Kind::Io => (ErrorKind::Unreachable, "cannot be reached", NOT_RUNNING_HINT),
        Kind::AuthenticationFailed => describe_code("WRONGPASS"),
        Kind::RESP3NotSupported => {
            (ErrorKind::Unsupported, "is too old", "Althing needs Redis 6.0 or Valkey")
        }
        _ => describe_code(code(&error)),
    };
    let mapped = Error::new(kind, format!("{} {what}", server.address())).with_source(error);
    if hint.is_empty() { mapped } else { mapped.with_hint(hint) }
}

/// Returns the Redis error code, such as `NOAUTH`.
fn code(error: &RedisError) -> &str {
    let detail = error.detail().unwrap_or_default();
    // A permission error inside a script has no specific code.
    let denials = ["ACL failure in script", "The user executing the script"];
    if denials.iter().any(|denial| detail.contains(denial)) {
        return "NOPERM";
    }
    if detail.starts_with("DB index") {
        return "NODB";
    }
    // Before Redis 7, the code of an error inside a script is in the middle of the message.
    let inner = detail.split_once(": -").and_then(|(_, inner)| inner.split(' ').next());
    inner.or_else(|| error.code()).unwrap_or_default()
}

/// Returns the kind, the message text after the server's address, and the hint for an error code.
fn describe_code(code: &str) -> (ErrorKind, &'static str, &'static str) {
    match code {
        "NOAUTH" => (
            ErrorKind::Denied,
            "requires authentication",
            "put the password in the URL: `redis://:password@host`",
        ),
        "WRONGPASS" => (
            ErrorKind::Denied,
            "rejected the user name or password",
            "check them in the URL: `redis://user:password@host`",
        ),
        "NOPERM" => (
            ErrorKind::Denied,
            "denied permission for a command, key or channel that Althing needs",
            "grant access, with your `prefix` in the braces if the URL sets one: `ACL SETUSER \
             name ~{althing}* resetchannels &{althing}* +@all -@dangerous +info`",
        ),
        "NODB" => (
            ErrorKind::Input,
            "has no such database",
            "check the database number after the host in the URL",
        ),
        "LOADING" | "MASTERDOWN" | "TRYAGAIN" => (ErrorKind::Unreachable, "is not ready yet", ""),
        "BUSY" => (ErrorKind::Unreachable, "is busy running a script", ""),
        // This may be the former primary, and the host name may soon resolve to the new one.
        "READONLY" => (
            ErrorKind::Unreachable,
            "is a replica and rejects writes",
            "name the primary in the URL",
        ),
        "OOM" => {
            (ErrorKind::Server, "has no memory left (OOM)", "raise its `maxmemory`, or make room")
        }
        "MISCONF" => (
            ErrorKind::Server,
            "rejects writes because it cannot persist them",
            "check its disk and its log",
        ),
        "NOREPLICAS" => {
            (ErrorKind::Server, "rejects writes because too few replicas are connected", "")
        }
        _ => (ErrorKind::Server, "failed", ""),
    }
}
