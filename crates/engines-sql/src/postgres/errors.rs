//! Converts PostgreSQL errors to Althing errors.

use std::error::Error as StdError;

use althing_engine_api::{Error, ErrorKind};
use tokio_postgres::error::SqlState;

use crate::sql::lease_expired_error;

/// Converts an error from connecting. No statement was executed.
pub(super) fn connect_error(error: tokio_postgres::Error, server: &str) -> Error {
    let reported =
        error.as_db_error().map_or_else(String::new, |reported| reported.message().to_owned());
    let code = error.code().map_or("", SqlState::code);
    // PgBouncer has one code for all its errors.
    let is_full = code == "53300" || reported.starts_with("no more connections allowed");
    let is_login_of_pooler = code == "08P01" && reported.contains("authentication failed");
    let converted = match code {
        _ if is_login_of_pooler || matches!(code, "28P01" | "28000") => {
            let message = format!("authentication failed for {server}: {reported}");
            let hint = "check the user and the password of the URL, and the server's pg_hba.conf";
            Error::new(ErrorKind::Denied, message).with_hint(hint)
        }
        "3D000" => Error::new(ErrorKind::Input, format!("{server}: {reported}")).with_hint(
            "create the database with `createdb`, or change the database name in the URL",
        ),
        "42501" => Error::new(ErrorKind::Denied, format!("{server}: {reported}")),
        "53300" => Error::new(ErrorKind::Unreachable, format!("{server}: {reported}")).with_hint(
            "raise `max_connections` or the role's CONNECTION LIMIT; with `mode=advisory` each \
             lock takes a connection",
        ),
        "" if is_missing_password(&error) => {
            let message = format!("{server} requires a password");
            let hint = "put the password in the URL, or set PGPASSWORD or PGPASSFILE";
            Error::new(ErrorKind::Denied, message).with_hint(hint)
        }
        "" if certificate_error(&error).is_some() => {
            Error::new(ErrorKind::Denied, format!("the certificate of {server} is not trusted"))
                .with_hint("check `sslrootcert`, and with `sslmode=verify-full` the host name")
        }
        "" if is_certificate_refused(&error) => {
            Error::new(ErrorKind::Denied, format!("{server} refuses the client certificate"))
                .with_hint("check `sslcert` and `sslkey`, and the server's `ssl_ca_file`")
        }
        "" => Error::new(ErrorKind::Unreachable, format!("{server} cannot be reached"))
            .with_hint("is PostgreSQL running there? Check the host, the port and `sslmode`"),
        _ => Error::new(ErrorKind::Unreachable, format!("{server}: {reported}")),
    };
    converted.with_full(is_full).with_source(error)
}

/// Returns why the server's certificate failed verification, if it did.
pub(super) fn certificate_error(
    error: &tokio_postgres::Error,
) -> Option<&rustls::CertificateError> {
    match tls_error(error)? {
        rustls::Error::InvalidCertificate(why) => Some(why),
        _ => None,
    }
}

fn is_certificate_refused(error: &tokio_postgres::Error) -> bool {
    use rustls::AlertDescription as Alert;

    let refusals = [
        Alert::BadCertificate,
        Alert::CertificateExpired,
        Alert::CertificateRevoked,
        Alert::DecryptError,
        Alert::UnknownCA,
    ];
    matches!(tls_error(error), Some(rustls::Error::AlertReceived(it)) if refusals.contains(it))
}

fn tls_error(error: &tokio_postgres::Error) -> Option<&rustls::Error> {
    error.source()?.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref()
}

/// Matches on the message, because the driver has no error kind for a missing password.
fn is_missing_password(error: &tokio_postgres::Error) -> bool {
    error.source().is_some_and(|cause| cause.to_string().contains("password missing"))
}

/// Converts an error from a query.
pub(super) fn query_error(error: tokio_postgres::Error) -> Error {
    let Some(reported) = error.as_db_error() else {
        let message = "the connection to PostgreSQL was lost before the response arrived";
        return Error::new(ErrorKind::Unknown, message).with_source(error);
    };
    let message = format!("PostgreSQL error: {}", reported.message());
    let converted = match reported.code().code() {
        // Serialization failure, deadlock, lock timeout, statement timeout, or a server that is
        // read-only or not ready: the statement had no effect.
        "40001" | "40P01" | "55P03" | "57014" | "25006" | "57P03" => {
            Error::new(ErrorKind::Unreachable, message)
        }
        // The only foreign key is from a queue member to its lease.
        "23503" => return lease_expired_error(),
        // The server terminated the session.
        "25P04" | "57P01" | "57P02" | "57P05" => Error::new(ErrorKind::Unknown, message),
        "42501" => Error::new(ErrorKind::Denied, message)
            .with_hint("grant the role all privileges on Althing's tables, sequence and functions"),
        "42P01" | "42883" | "3F000" => Error::new(ErrorKind::Server, message).with_hint(
            "Althing's tables or functions are missing; they are recreated at the next start",
        ),
        "53100" => Error::new(ErrorKind::Server, message)
            .with_hint("free disk space on the PostgreSQL server")
            .with_full(true),
        // A pooler ends the session if it loses its server, or gets none in time.
        _ if reported.severity() == "FATAL" => Error::new(ErrorKind::Unknown, message),
        _ => Error::new(ErrorKind::Server, message),
    };
    converted.with_source(error)
}

/// Converts an error from decoding a row.
pub(super) fn decode_error(error: tokio_postgres::Error) -> Error {
    Error::new(ErrorKind::Server, "cannot decode a response from PostgreSQL").with_source(error)
}

/// Returns the SQLSTATE code of an error, if it has one.
pub(super) fn code(error: &Error) -> Option<&str> {
    error.source()?.downcast_ref::<tokio_postgres::Error>()?.code().map(SqlState::code)
}
