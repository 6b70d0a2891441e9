//! Maps MySQL and MariaDB errors to [`Error`].

use std::error::Error as StdError;

use althing_engine_api::{Error, ErrorKind};
use mysql_async::DriverError;

use crate::sql::lease_expired_error;

/// The error code of a transaction that was rolled back because of a deadlock.
pub(super) const DEADLOCK: u16 = 1213;

/// Maps a connection error. No statement has run.
pub(super) fn from_connect(error: mysql_async::Error, address: &str) -> Error {
    let mysql_async::Error::Server(reported) = &error else {
        if let Some(hint) = hint_for_plugin(&error) {
            let message = format!("the database at {address} asks for another kind of login");
            return Error::new(ErrorKind::Denied, message).with_hint(hint).with_source(error);
        }
        if error.to_string().contains("invalid peer certificate") {
            let message = format!("the certificate of the database at {address} is not trusted");
            let hint = "check `ssl-ca`, and with `ssl-mode=VERIFY_IDENTITY` the host name; a \
                        self-signed certificate needs `CA:FALSE`";
            return Error::new(ErrorKind::Denied, message).with_hint(hint).with_source(error);
        }
        let message = format!("the database at {address} cannot be reached");
        let hint = "is MySQL or MariaDB running there? Check the host, the port and `ssl-mode`";
        return Error::new(ErrorKind::Unreachable, message).with_hint(hint).with_source(error);
    };
    let message = format!("the database at {address} refused the connection: {}", reported.message);
    let found = match reported.code {
        1045 | 1698 => Error::new(ErrorKind::Denied, message)
            .with_hint("check the user and password in the URL, or the password in MYSQL_PWD"),
        1044 => Error::new(ErrorKind::Denied, message)
            .with_hint("grant the user access to the database"),
        1049 => Error::new(ErrorKind::Input, message)
            .with_hint("create it with `CREATE DATABASE`, or name another one in the URL"),
        1040 | 1203 | 1226 => Error::new(ErrorKind::Unreachable, message)
            .with_hint("raise the connection limit of the server or the user")
            .with_full(true),
        _ => Error::new(ErrorKind::Unreachable, message),
    };
    found.with_source(error)
}

const fn hint_for_plugin(error: &mysql_async::Error) -> Option<&'static str> {
    match error {
        mysql_async::Error::Driver(DriverError::CleartextPluginDisabled) => {
            Some("for IAM or PAM, add `enable-cleartext-plugin=true` and `ssl-ca=FILE` to the URL")
        }
        mysql_async::Error::Driver(DriverError::UnknownAuthPlugin { .. }) => {
            Some("give the user caching_sha2_password, ed25519 or mysql_native_password")
        }
        _ => None,
    }
}

/// Maps the error of a query.
pub(super) fn from_query(error: mysql_async::Error) -> Error {
    let mysql_async::Error::Server(reported) = &error else {
        let message = "lost the connection to the database before it responded";
        return Error::new(ErrorKind::Unknown, message).with_source(error);
    };
    let message = format!("database error: {}", reported.message);
    let found = match reported.code {
        // Nothing was done: a conflict, a lock wait timeout, a read-only server or a node that is
        // not ready.
        DEADLOCK | 1205 | 1290 | 1792 | 1836 | 1047 | 1317 | 1969 => {
            Error::new(ErrorKind::Unreachable, message)
        }
        // The only foreign key is that from a member to its lease.
        1452 => return lease_expired_error(),
        1053 | 1927 => Error::new(ErrorKind::Unknown, message),
        1044 | 1142 | 1227 | 1370 => Error::new(ErrorKind::Denied, message)
            .with_hint("grant the user all privileges on Althing's tables and procedures"),
        1146 | 1305 => Error::new(ErrorKind::Server, message)
            .with_hint("Althing's tables or procedures are missing; the next start recreates them"),
        1021 | 1114 => Error::new(ErrorKind::Server, message)
            .with_hint("free disk space on the server")
            .with_full(true),
        _ => Error::new(ErrorKind::Server, message),
    };
    found.with_source(error)
}

/// Returns the server's error code.
pub(super) fn code(error: &Error) -> Option<u16> {
    match error.source()?.downcast_ref::<mysql_async::Error>()? {
        mysql_async::Error::Server(reported) => Some(reported.code),
        _ => None,
    }
}
