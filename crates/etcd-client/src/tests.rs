//! Tests of status classification, retry decisions and failover.

use std::future::{Ready, ready};
use std::io;
use std::net::TcpListener;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::retry::{RETRY_DELAY, RetryState};
use crate::{Channel, Client, Connection, Connector, Error, Reason, Retry, Tls, TlsFault, User};

const TIMEOUT: Duration = Duration::from_secs(8);
const NO_LEADER: &str = "etcdserver: no leader";
const LEADER_CHANGED: &str = "etcdserver: leader changed";
const EXPIRED_TOKEN: &str = "etcdserver: invalid auth token";

fn failed(status: Status) -> Error {
    Error::Status { endpoint: "a:1".to_owned(), status }
}

fn unavailable(text: &str) -> Error {
    failed(Status::unavailable(text))
}

fn transport_error(text: &str) -> Status {
    Status::from_error(Box::new(io::Error::other(text.to_owned())))
}

fn reason(error: &Error) -> Option<Reason> {
    match error {
        Error::Status { status, .. } => Some(Reason::of(status)),
        _ => None,
    }
}

#[test]
fn the_text_of_a_status_takes_precedence_over_its_code() {
    let cancelled = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    for (code, text, expected) in [
        (Code::Unavailable, NO_LEADER, Reason::NoLeader),
        (Code::Unavailable, LEADER_CHANGED, Reason::Interrupted),
        (Code::Unavailable, "etcdserver: request timed out", Reason::Interrupted),
        (Code::Unavailable, "etcdserver: this member is the witness and so on", Reason::Witness),
        (Code::Unavailable, "etcdserver: rpc not supported for learner", Reason::Learner),
        (Code::Unavailable, cancelled, Reason::PermissionDenied),
        (Code::Unknown, "auth: permission denied", Reason::PermissionDenied),
        (Code::InvalidArgument, "etcdserver: revision of auth store is old", Reason::InvalidToken),
        (Code::InvalidArgument, "etcdserver: key is not provided", Reason::Other),
        (Code::FailedPrecondition, "election: no leader", Reason::Other),
        (Code::OutOfRange, "mvcc: required revision has been compacted", Reason::Compacted),
    ] {
        assert_eq!(Reason::of(&Status::new(code, text)), expected, "{text}");
    }
}

#[test]
fn only_a_rejected_client_certificate_proves_that_a_sent_request_was_not_read() {
    let rejected = Reason::Tls(TlsFault::ClientCertificateRejected);
    for (text, expected) in [
        ("received fatal alert: UnknownCA", rejected),
        ("received fatal alert: CertificateExpired", rejected),
        ("received corrupt message of type InvalidContentType", Reason::Interrupted),
        ("broken pipe", Reason::Interrupted),
    ] {
        assert_eq!(Reason::of(&transport_error(text)), expected, "{text}");
    }
}

#[test]
fn a_request_that_may_have_been_executed_is_retried_only_if_that_is_safe() {
    let endpoint = || "a:1".to_owned();
    let login = |status| Error::Authenticate { endpoint: endpoint(), status };
    for (error, if_safe, otherwise) in [
        (unavailable(NO_LEADER), true, true),
        (Error::Unresponsive { endpoint: endpoint() }, true, true),
        (login(Status::unavailable(LEADER_CHANGED)), true, true),
        (unavailable(LEADER_CHANGED), true, false),
        (failed(transport_error("broken pipe")), true, false),
        (Error::Timeout { endpoint: endpoint() }, true, false),
        (failed(Status::invalid_argument("etcdserver: key is not provided")), false, false),
        (login(Status::invalid_argument("etcdserver: authentication failed")), false, false),
    ] {
        assert_eq!(Retry::Safe.allows(&error), if_safe, "{error:?}");
        assert_eq!(Retry::ByCaller.allows(&error), otherwise, "{error:?}");
        assert_eq!(Retry::Never.allows(&error), otherwise, "{error:?}");
    }
}

#[test]
fn the_first_retry_is_immediate_and_each_attempt_waits_twice_as_long() {
    let now = Instant::now();
    let mut attempts = RetryState::new(Retry::Safe, TIMEOUT, 3, now);
    for (seconds, pause) in
        [(2, Duration::ZERO), (4, RETRY_DELAY), (8, RETRY_DELAY), (8, RETRY_DELAY)]
    {
        assert_eq!(attempts.attempt_deadline(now), now + Duration::from_secs(seconds));
        assert_eq!(attempts.on_failure(unavailable(NO_LEADER), false, now).ok(), Some(pause));
    }
    assert_eq!(RetryState::new(Retry::Never, TIMEOUT, 3, now).attempt_deadline(now), now + TIMEOUT);
}

#[test]
fn an_unknown_outcome_is_still_reported_at_the_deadline() {
    let now = Instant::now();
    let mut attempts = RetryState::new(Retry::Safe, TIMEOUT, 3, now);
    for text in [NO_LEADER, LEADER_CHANGED, NO_LEADER] {
        attempts.on_failure(unavailable(text), false, now).expect("time is left");
    }
    let last = attempts.on_failure(unavailable(NO_LEADER), false, now + TIMEOUT);
    assert_eq!(reason(&last.expect_err("the deadline has passed")), Some(Reason::Interrupted));
}

#[test]
fn an_expired_token_is_retried_and_does_not_hide_an_outage() {
    let now = Instant::now();
    let expired = || failed(Status::unauthenticated(EXPIRED_TOKEN));
    let mut attempts = RetryState::new(Retry::Never, TIMEOUT, 3, now);
    attempts.on_failure(expired(), true, now).expect("a new token can help");
    assert_eq!(reason(&attempts.take_final_error(unavailable(NO_LEADER))), Some(Reason::NoLeader));
    attempts.on_failure(expired(), false, now).expect_err("there is no password");
}

#[test]
fn a_certificate_that_every_endpoint_rejects_ends_the_call() {
    let now = Instant::now();
    let rejected = || failed(transport_error("received fatal alert: BadCertificate"));
    let mut attempts = RetryState::new(Retry::Safe, TIMEOUT, 2, now);
    attempts.on_failure(rejected(), false, now).expect("one endpoint is left");
    attempts.on_failure(rejected(), false, now).expect_err("both have rejected it");
}

/// Returns a client for listeners that accept connections and never respond.
fn silent_cluster(size: usize) -> (Client, Vec<TcpListener>) {
    let bind = |_| TcpListener::bind("127.0.0.1:0").expect("a free port");
    let listeners: Vec<TcpListener> = (0..size).map(bind).collect();
    let address = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();
    let endpoints = listeners.iter().map(address).collect();
    (Client::new(endpoints, Connector::new(None, None), TIMEOUT), listeners)
}

/// Returns a request that fails with each of `texts` in turn, and then succeeds.
fn failing_with(texts: &[&str]) -> impl Fn(Channel) -> Ready<Result<Response<()>, Status>> {
    let texts = Mutex::new(texts.iter());
    move |_| {
        let text = texts.lock().expect("not poisoned").next();
        ready(text.map_or_else(|| Ok(Response::new(())), |text| Err(Status::unavailable(*text))))
    }
}

#[tokio::test]
async fn a_connection_fails_over_but_does_not_resend_an_interrupted_write() {
    let (client, _listeners) = silent_cluster(2);
    let connection = Connection::new(&client, 0, || Box::new(|| true));
    let script = [NO_LEADER, LEADER_CHANGED];
    let error = connection.call(Retry::Never, failing_with(&script)).await.expect_err("unknown");
    assert!(matches!(&error, Error::Status { endpoint, .. } if *endpoint == client.endpoints()[1]));
    assert_eq!(reason(&error), Some(Reason::Interrupted));
    connection.call(Retry::Safe, failing_with(&script)).await.expect("the third attempt succeeds");
}

#[tokio::test]
async fn a_one_shot_call_tries_each_endpoint_once() {
    let (client, _listeners) = silent_cluster(2);
    client.call(Retry::Safe, failing_with(&[LEADER_CHANGED])).await.expect("the second succeeds");
    let error = client.call(Retry::Safe, failing_with(&[NO_LEADER; 2])).await;
    assert_eq!(reason(&error.expect_err("no endpoint is left")), Some(Reason::NoLeader));
}

#[test]
fn debug_output_has_no_secrets() {
    let user = User { name: "ann".to_owned(), password: "SECRET".to_owned().into() };
    let tls = Tls { ca: None, identity: Some((Vec::new(), b"SECRET".to_vec())) };
    let shown = format!("{user:?} {:?}", Connector::new(Some(tls), Some(user.clone())));
    assert!(!shown.contains("SECRET") && !shown.contains("83, 69, 67"), "{shown}");
}
