//! What it means that a member refused. etcd tells many things apart only by the text of its
//! answer.

use std::error::Error as StdError;

use tonic::{Code, ConnectError, Status};

use crate::{Error, ErrorKind};

/// What came of a request that failed.
pub(super) fn judge(status: Status, address: &str) -> Error {
    let text = status.message().to_owned();
    let said = text.strip_prefix("etcdserver: ").unwrap_or(&text);
    let error = |kind, message: String| Error::new(kind, message);
    let known = KNOWN.iter().find(|known| said.contains(known.text));
    if let Some(Known { kind, message, hint, .. }) = known {
        let judged = error(*kind, format!("{address}: {message}"));
        return match hint {
            Some(hint) => judged.hint(*hint),
            None => judged,
        }
        .caused_by(status);
    }
    if was_never_sent(&status) {
        let message = format!("{address} hung up before it was asked");
        return error(ErrorKind::Unreachable, message).hint(HUNG_UP).caused_by(status);
    }
    // What has a source was not said by the member, but by what carries the request.
    let is_torn = status.source().is_some();
    let is_unsure = matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
    );
    if is_torn || is_unsure {
        let cause = root_cause(&status);
        let message = format!("{address} did not complete the request");
        return match advice(&cause) {
            // Under TLS 1.3 a certificate is refused after the connection was made.
            Some(advice) => error(ErrorKind::Unreachable, message).hint(advice),
            None => error(ErrorKind::Unknown, message),
        }
        .caused_by(status);
    }
    let kind = match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
        _ => ErrorKind::Server,
    };
    error(kind, format!("{address} refused: {said}")).caused_by(status)
}

/// What an error means to whoever has asked for nothing yet but how the cluster is. Under TLS a
/// member that misses a certificate may hang up without a word, at any moment.
pub(super) fn at_first(error: Error) -> Error {
    if error.kind() != ErrorKind::Unknown {
        return error;
    }
    // Silence can mean that as well, but more often that nobody leads.
    let is_silent = StdError::source(&error).is_none();
    let hint = if is_silent { format!("{NO_MAJORITY}; {HUNG_UP}") } else { HUNG_UP.to_owned() };
    error.hint(hint).with_kind(ErrorKind::Unreachable)
}

/// Returns `None` if an authenticated user lacks the permission for a request.
pub(super) fn if_permitted<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    // The status code differs between versions and services of etcd.
    let is_denied = |error: &Error| {
        let status = error.source().and_then(|source| source.downcast_ref::<Status>());
        status.is_some_and(|status| status.message().contains("permission denied"))
    };
    match answer {
        Err(error) if is_denied(&error) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Whether a new token would help.
pub(super) fn wants_new_token(status: &Status) -> bool {
    let text = status.message();
    // The last one is said to who has none: users may count only since.
    ["invalid auth token", "revision of auth store is old", "user name is empty"]
        .iter()
        .any(|known| text.contains(known))
}

/// What to do about a connection that came to nothing under TLS, told from the words of its end.
pub(super) fn advice(cause: &str) -> Option<&'static str> {
    const SIGNS: [(&str, &str); 7] = [
        ("UnknownIssuer", "name the authority of the server's certificate in `?cacert=FILE`"),
        ("BadSignature", "name the authority of the server's certificate in `?cacert=FILE`"),
        ("NotValidForName", "use a name or an address that the server's certificate is for"),
        ("alert: Certificate", "show a certificate with `?cert=FILE&key=FILE`"),
        ("alert: BadCertificate", "show one that the server trusts with `?cert=FILE&key=FILE`"),
        ("alert: UnknownCA", "show one that the server trusts with `?cert=FILE&key=FILE`"),
        ("InvalidContentType", "that server speaks without TLS: write `etcd://`"),
    ];
    SIGNS.iter().find(|(sign, _)| cause.contains(sign)).map(|(_, advice)| *advice)
}

/// Whether a member does not trust us, or we do not trust it.
pub(super) fn is_of_certificates(error: &Error) -> bool {
    advice(&root_cause(error)).is_some()
}

/// The last of the errors that led to one.
pub(super) fn root_cause(error: &(dyn StdError + 'static)) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// Whether there was no connection to send it on, or none any more.
fn was_never_sent(status: &Status) -> bool {
    if status.code() == Code::Cancelled && root_cause(status) == "connection closed" {
        return true;
    }
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Where that happens again and again, the two sides don't speak alike.
const HUNG_UP: &str = "a server under TLS needs `etcds://`, and perhaps `?cert=FILE&key=FILE`";

pub(super) const NOT_RUNNING: &str = "is etcd or Althing running there? Check the host and port";

const NO_MAJORITY: &str = "more than half of the members must run and reach each other";

struct Known {
    /// What is in the member's words.
    text: &'static str,
    kind: ErrorKind,
    message: &'static str,
    hint: Option<&'static str>,
}

const KNOWN: [Known; 10] = [
    Known {
        text: "requested lease not found",
        kind: ErrorKind::Lost,
        message: "the lease has ended",
        hint: None,
    },
    Known {
        text: "no leader",
        kind: ErrorKind::Unreachable,
        message: "the cluster has no leader",
        hint: Some(NO_MAJORITY),
    },
    Known {
        text: "not supported for learner",
        kind: ErrorKind::Unreachable,
        message: "it only learns, and serves nobody yet",
        hint: Some("name members that have a vote"),
    },
    Known {
        text: "too many requests",
        kind: ErrorKind::Unreachable,
        message: "it has more to do than it can",
        hint: None,
    },
    Known {
        text: "space exceeded",
        kind: ErrorKind::Server,
        message: "the cluster's store is full",
        hint: Some("compact it, defragment it, and disarm the alarm; or raise its quota"),
    },
    Known {
        text: "request is too large",
        kind: ErrorKind::Server,
        message: "the value is larger than the cluster takes",
        hint: None,
    },
    Known {
        text: "user name is empty",
        kind: ErrorKind::Denied,
        message: "authentication required",
        hint: Some("name a user in the URL: etcd://USER:PASSWORD@HOST"),
    },
    Known {
        text: "authentication failed",
        kind: ErrorKind::Denied,
        message: "invalid user name or password",
        hint: None,
    },
    Known {
        text: "permission denied",
        kind: ErrorKind::Denied,
        message: "permission denied: the user has no right to these keys",
        hint: Some(
            "`role grant-permission ROLE readwrite NAME/ --prefix` of `althing` or `etcdctl` \
             grants a role what has that name",
        ),
    },
    Known {
        text: "unknown service",
        kind: ErrorKind::Server,
        message: "it does not speak etcd's API, version 3",
        hint: Some("name the port that serves clients"),
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_have_happened_is_unknown() {
        for (code, text, kind) in [
            (Code::Unavailable, "etcdserver: no leader", ErrorKind::Unreachable),
            (Code::Unavailable, "etcdserver: leader changed", ErrorKind::Unknown),
            (Code::Unavailable, "etcdserver: request timed out", ErrorKind::Unknown),
            (Code::NotFound, "etcdserver: requested lease not found", ErrorKind::Lost),
            (Code::PermissionDenied, "etcdserver: permission denied", ErrorKind::Denied),
            (Code::InvalidArgument, "etcdserver: key is not provided", ErrorKind::Server),
        ] {
            assert_eq!(judge(Status::new(code, text), "a:1").kind(), kind, "{text}");
        }
    }
}
