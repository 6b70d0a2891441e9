//! What the responses of JetStream mean.

use std::error::Error as StdError;
use std::fmt;

use althing_engine_api::{Error, ErrorKind};
use serde_json::Value;

/// The codes of JetStream's errors for a consumer, message or stream that does not exist.
const NOT_FOUND: [u64; 4] = [10014, 10037, 10043, 10059];
/// The codes for a consumer or stream that exists, and for a failed compare-and-swap.
const CONFLICT: [u64; 5] = [10013, 10058, 10071, 10148, 10164];
/// The codes for a server, an account or a stream that is full.
const FULL: [u64; 4] = [10002, 10023, 10047, 10077];
/// The code for a message whose ID belongs to one that the cluster has not stored yet.
pub(super) const ID_IN_PROCESS: u64 = 10158;
/// The code for a message above the limit of its stream.
pub(super) const TOO_LARGE: u64 = 10054;
/// The status of a request that no stream or server takes.
pub(super) const NO_RESPONDERS: u64 = 503;

/// The cause of an error that a server has sent.
#[derive(Debug)]
struct Rejection {
    code: u64,
    description: String,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

impl StdError for Rejection {}

/// Returns `None` if an object is missing or exists already, or if a compare-and-swap has failed.
pub(super) fn interpret(response: Value) -> Result<Option<Value>, Error> {
    let code = number(&response["error"]["err_code"]);
    if response["error"].is_null() {
        return Ok(Some(response));
    } else if NOT_FOUND.contains(&code) || CONFLICT.contains(&code) {
        return Ok(None);
    }
    let description = response["error"]["description"].as_str().unwrap_or_default().to_owned();
    let error = Error::new(ErrorKind::Server, format!("NATS rejects the request: {description}"));
    let hint = "a stream, the account or the server is full: consume or purge, or raise its limit";
    let error = if FULL.contains(&code) { error.with_hint(hint) } else { error };
    Err(error.with_source(Rejection { code, description }))
}

/// Returns the code with which a server has rejected a request.
pub(super) fn code(error: &Error) -> Option<u64> {
    error.source()?.downcast_ref::<Rejection>().map(|it| it.code)
}

pub(super) fn is_full(error: &Error) -> bool {
    code(error).is_some_and(|code| FULL.contains(&code))
}

/// Returns where a stream has stored a message. Nothing else in a response shows that it has.
pub(super) fn sequence(acknowledgement: &Value) -> Option<u64> {
    acknowledgement["seq"].as_u64().filter(|sequence| *sequence > 0)
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

pub(super) fn no_stream() -> Error {
    let description = "JetStream or one of its streams is unavailable";
    Error::new(ErrorKind::Server, description)
        .with_hint("start the server with `--jetstream`, and check its log and the URL's `domain`")
        .with_source(Rejection { code: NO_RESPONDERS, description: description.to_owned() })
}

pub(super) fn no_response() -> Error {
    Error::new(ErrorKind::Unknown, "NATS does not respond")
        .with_hint("check the server, and the user's rights on `althing.>` and `$JS.>`")
}
