//! Sends the same requests to Althing and to Debian's etcd, and compares the responses.
//!
//! Every difference must be listed here with its reason. This test generates
//! `docs/server/etcd-compatibility.md`. After an intended change, run it with `UPDATE_DOCUMENTS=1`.

#[path = "../support/mod.rs"]
mod support;

mod fields;
mod keys;
mod leases;
mod lines;
mod page;
mod servers;
mod users;
mod watches;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use support::{System, TEST_TIMEOUT};
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The known differences: call, case, and Althing's behaviour.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    (
        "Watch.Watch",
        "a compacted revision",
        "the response also has a cancel reason and the current revision",
    ),
    ("Lock.Lock", "with an unknown lease", "the code is NotFound, as for a put"),
    ("Election.Proclaim", "without a leader key", "the code is InvalidArgument"),
    ("Election.Resign", "without a leader key", "the code is InvalidArgument"),
    ("Cluster.MemberAdd", "a second learner", "accepted, up to the member limit"),
    ("Cluster.MemberUpdate", "a learner", "it stays a learner"),
    ("Cluster.MemberRemove", "the only member", "the code is FailedPrecondition, as in etcd 3.5"),
    ("Maintenance.Alarm", "no active alarm", HEADER),
    ("KV.Compact", "non-root user", ROOT),
    ("KV.Compact", "anonymous", ROOT),
    ("KV.Txn", "put of an unreadable key with prev_kv", AS_OUTSIDE),
    ("KV.Txn", "nested get of an unreadable key", AS_OUTSIDE),
    ("KV.Txn", "nested put of an unwritable key", AS_OUTSIDE),
    ("KV.Txn", "put to a lease with unwritable keys", AS_OUTSIDE),
    ("Lease.LeaseGrant", "anonymous", USERS),
    ("Lease.LeaseTimeToLive", "with unreadable keys", LATER),
    ("Lease.LeaseTimeToLive", "anonymous", USERS),
    ("Lease.LeaseLeases", "anonymous", USERS),
    (
        "Watch.Watch",
        "open range with only its first key readable",
        "denied, like a read of the same range",
    ),
    ("Maintenance.Status", "anonymous", USERS),
    ("Maintenance.Alarm", "anonymous", USERS),
    ("Maintenance.Alarm", "non-root user", HEADER),
    ("Maintenance.Defragment", "anonymous", WORDS),
    ("Maintenance.Defragment", "non-root user", WORDS),
    ("Maintenance.Hash", "anonymous", WORDS),
    ("Maintenance.Hash", "non-root user", WORDS),
    ("Maintenance.HashKV", "anonymous", WORDS),
    ("Maintenance.HashKV", "non-root user", WORDS),
    ("Auth.Authenticate", "a user without a password", "same error as for a wrong password"),
];

/// For calls that etcd 3.4 allows anonymously although authentication is enabled.
const USERS: &str = "denied, authentication is required";
const ROOT: &str = "denied, root is required";
const AS_OUTSIDE: &str = "denied, as outside a transaction";
const LATER: &str = "denied, as in etcd 3.4.26 and later";
const HEADER: &str = "the response has a header, as in etcd 3.5";
const WORDS: &str = "same error code and message as in the other services";

/// Records one system's responses in request order.
struct Notes {
    channel: Channel,
    /// Whether to mask the revision in response headers.
    forgets_revisions: bool,
    notes: Vec<Note>,
}

/// The response to one request.
#[derive(Debug, PartialEq, Eq)]
struct Note {
    /// The service and method, such as `KV.Put`.
    call: &'static str,
    /// The name of the case.
    case: &'static str,
    answer: String,
}

impl Notes {
    fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Records the response of a unary call.
    fn answer<T: Serialize>(
        &mut self,
        call: &'static str,
        case: &'static str,
        answer: Result<Response<T>, Status>,
    ) {
        let answer = match answer {
            Ok(answer) => self.as_text(answer.get_ref()),
            Err(status) => error(&status),
        };

        self.notes.push(Note { call, case, answer });
    }

    /// Records one message of a stream, or its end.
    fn message<T: Serialize>(
        &mut self,
        call: &'static str,
        case: &'static str,
        message: Result<Option<T>, Status>,
    ) {
        let answer = match message {
            Ok(Some(answer)) => self.as_text(&answer),
            Ok(None) => "the end".to_owned(),
            Err(status) => error(&status),
        };

        self.notes.push(Note { call, case, answer });
    }

    /// Returns the JSON form. Fields that identify the server show only their presence.
    fn as_text(&self, answer: &impl Serialize) -> String {
        let mut value = serde_json::to_value(answer).expect("every message has a JSON form");
        if let Some(Value::Object(header)) = value.get_mut("header") {
            let who = ["cluster_id", "member_id", "raft_term"];
            let revision = self.forgets_revisions.then_some("revision");
            for name in who.into_iter().chain(revision) {
                header.entry(name).and_modify(|value| *value = "present".into());
            }
        }
        value.to_string()
    }
}

fn error(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// Waits for a response. A timeout is recorded as an error.
async fn in_time<T>(answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let silence = || Err(Status::cancelled("no response"));
    tokio::time::timeout(Duration::from_secs(10), answer).await.unwrap_or_else(|_| silence())
}

async fn everything(system: &System) -> Vec<Note> {
    let mut notes =
        Notes { channel: system.channel(), forgets_revisions: false, notes: Vec::new() };
    let noting = async {
        servers::note_empty_store(&mut notes).await;
        keys::note(&mut notes).await;
        leases::note(&mut notes).await;
        watches::note(&mut notes).await;
        lines::note(&mut notes).await;
        servers::note(&mut notes).await;
        users::note(&mut notes).await;
    };
    let ended = tokio::time::timeout(TEST_TIMEOUT, noting).await;
    assert!(ended.is_ok(), "{system:?} timed out on the request after {:?}", notes.notes.last());
    notes.notes
}

#[tokio::test]
async fn responses_match_etcd_except_for_the_listed_differences() {
    let Some(etcd) = System::etcd("responses_match_etcd_except_for_the_listed_differences") else {
        return;
    };
    let etcds = everything(&etcd).await;
    drop(etcd);
    let ours = everything(&System::althing()).await;
    let places = |notes: &[Note]| -> Vec<_> { notes.iter().map(|it| (it.call, it.case)).collect() };
    assert_eq!(places(&ours), places(&etcds), "the same calls were made");

    let mut unknown = String::new();
    let mut met = BTreeSet::new();
    for (ours, etcds) in ours.iter().zip(&etcds) {
        let place = (ours.call, ours.case);
        let is_known = DIFFERENCES.iter().any(|(call, case, _)| (*call, *case) == place);
        if ours.answer == etcds.answer {
            continue;
        }
        if !is_known {
            let (call, case) = place;
            unknown += &format!(
                "{call}, {case}:\n  Althing: {}\n  etcd:    {}\n",
                ours.answer, etcds.answer
            );
        }
        met.insert(place);
    }
    assert!(unknown.is_empty(), "differences that are not listed:\n{unknown}");
    for (call, case, _) in DIFFERENCES {
        assert!(met.contains(&(*call, *case)), "{call}, {case} is listed and does not differ");
    }
    page::check(&ours);
}
