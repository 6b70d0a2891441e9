//! Sends the same requests to Althing and to etcd 3.6 and 3.7, and compares the responses.
//!
//! Every difference must be listed here with its reason. This test generates
//! `docs/reference/server/etcd-compatibility.md`. After an intended change, run it with
//! `UPDATE_GOLDENFILES=1`.

mod concurrency;
mod fields;
mod keys;
mod leases;
mod metrics;
mod page;
mod servers;
mod users;
mod watches;

use std::collections::BTreeSet;
use std::time::Duration;

use althing_testbed::program;
use serde::Serialize;
use serde_json::Value;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::support::{System, TEST_TIMEOUT};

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
    ("Cluster.MemberRemove", "the only member", "the code is FailedPrecondition"),
    ("Cluster.MemberList", "anonymous", "allowed, because older clients ask before they log in"),
    ("Lease.LeaseLeases", "non-root user", "allowed; it shows only IDs"),
    ("Auth.Authenticate", "a user without a password", "same error as for a wrong password"),
];

/// Records one system's responses in request order.
struct Recorder {
    channel: Channel,
    /// Whether to mask the revision in response headers.
    masks_revisions: bool,
    records: Vec<Record>,
}

/// The response to one request.
#[derive(Debug, PartialEq, Eq)]
struct Record {
    /// The service and method, such as `KV.Put`.
    call: &'static str,
    /// The name of the case.
    case: &'static str,
    response: String,
}

impl Recorder {
    fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Records the response of a unary call.
    fn response<T: Serialize>(
        &mut self,
        call: &'static str,
        case: &'static str,
        response: Result<Response<T>, Status>,
    ) {
        let response = match response {
            Ok(response) => self.as_text(response.get_ref()),
            Err(status) => error(&status),
        };

        self.records.push(Record { call, case, response });
    }

    /// Records one message of a stream, or its end.
    fn message<T: Serialize>(
        &mut self,
        call: &'static str,
        case: &'static str,
        message: Result<Option<T>, Status>,
    ) {
        let response = match message {
            Ok(Some(response)) => self.as_text(&response),
            Ok(None) => "the end".to_owned(),
            Err(status) => error(&status),
        };

        self.records.push(Record { call, case, response });
    }

    /// Returns the JSON form. Fields that identify the server show only their presence.
    fn as_text(&self, response: &impl Serialize) -> String {
        let mut value = serde_json::to_value(response).expect("every message has a JSON form");
        if let Some(Value::Object(header)) = value.get_mut("header") {
            let who = ["cluster_id", "member_id", "raft_term"];
            let revision = self.masks_revisions.then_some("revision");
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
async fn in_time<T>(response: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let silence = || Err(Status::cancelled("no response"));
    tokio::time::timeout(Duration::from_secs(10), response).await.unwrap_or_else(|_| silence())
}

async fn everything(system: &System) -> Vec<Record> {
    let mut recorder =
        Recorder { channel: system.channel(), masks_revisions: false, records: Vec::new() };
    let recording = async {
        servers::record_empty_store(&mut recorder).await;
        keys::record(&mut recorder).await;
        leases::record(&mut recorder).await;
        watches::record(&mut recorder).await;
        concurrency::record(&mut recorder).await;
        servers::record(&mut recorder).await;
        users::record(&mut recorder).await;
    };
    let ended = tokio::time::timeout(TEST_TIMEOUT, recording).await;
    assert!(
        ended.is_ok(),
        "{system:?} timed out on the request after {:?}",
        recorder.records.last()
    );
    recorder.records
}

#[tokio::test]
#[ignore = "needs etcd-3.7"]
async fn responses_match_etcd_except_for_the_listed_differences() {
    let ours = everything(&System::althing()).await;
    compare(&ours, &everything(&System::of_etcd(&program("etcd-3.7"))).await);
    page::check(&ours);
}

#[tokio::test]
#[ignore = "needs etcd-3.6, soak"]
async fn responses_match_etcd_3_6_too() {
    let ours = everything(&System::althing()).await;
    compare(&ours, &everything(&System::of_etcd(&program("etcd-3.6"))).await);
}

fn compare(ours: &[Record], etcds: &[Record]) {
    let cases =
        |records: &[Record]| -> Vec<_> { records.iter().map(|it| (it.call, it.case)).collect() };
    assert_eq!(cases(ours), cases(etcds), "the same calls were made");

    let mut unknown = String::new();
    let mut met = BTreeSet::new();
    for (ours, etcds) in ours.iter().zip(etcds) {
        let place = (ours.call, ours.case);
        let is_known = DIFFERENCES.iter().any(|(call, case, _)| (*call, *case) == place);
        if ours.response == etcds.response {
            continue;
        }
        if !is_known {
            let (call, case) = place;
            unknown += &format!(
                "{call}, {case}:\n  Althing: {}\n  etcd:    {}\n",
                ours.response, etcds.response
            );
        }
        met.insert(place);
    }
    assert!(unknown.is_empty(), "differences that are not listed:\n{unknown}");
    for (call, case, _) in DIFFERENCES {
        assert!(met.contains(&(*call, *case)), "{call}, {case} is listed and does not differ");
    }
}
