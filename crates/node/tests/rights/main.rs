//! Tests the authorization of every call, as an anonymous client, a restricted user and root, over
//! gRPC and JSON.
//!
//! This test generates `docs/server/authorization.md`. Run it with `UPDATE_GOLDENFILES=1` after an
//! intended change.

mod call;
mod cases;
mod page;
mod server;

use std::time::Duration;

use tonic::{Code, Status};

use call::Way;
use cases::{Case, cases};
use server::Server;

/// Timeout for operations that are expected to succeed.
const PATIENCE: Duration = Duration::from_secs(60);

/// The identity that a request is sent with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    /// A client without a token.
    Nobody,
    /// The user ann, who may read `read`, write `write`, and read and write the prefix `both/`.
    Ann,
    /// A user with the role root.
    Root,
}

impl Case {
    /// Whether `who` is expected to be permitted.
    fn may(&self, who: Who) -> bool {
        match who {
            Who::Nobody => ["Auth.Authenticate", "Cluster.MemberList"].contains(&self.call),
            Who::Ann => self.ann,
            Who::Root => true,
        }
    }
}

/// Whether the call passed authorization. It may still have failed for another reason.
fn was_admitted(call: &str, answer: &Result<String, Status>) -> bool {
    match answer {
        // A denied renewal is reported as a missing TTL, so that the stream stays open for other
        // leases.
        Ok(text) if call == "Lease.LeaseKeepAlive" => text.contains("\"TTL\""),
        Ok(text) => !text.contains("permission denied") && !text.contains("user name is empty"),
        Err(status) => {
            let is_denied =
                [Code::PermissionDenied, Code::Unauthenticated].contains(&status.code());
            !is_denied && !status.message().contains("user name is empty")
        }
    }
}

#[tokio::test]
async fn everybody_may_do_what_the_page_says_and_nothing_else() {
    let mut server = Server::start().await;
    let cases = cases();
    let mut wrong = String::new();
    for case in &cases {
        for way in [Way::Grpc, Way::Json] {
            if way == Way::Json && case.path.is_none() {
                continue;
            }
            for who in [Who::Nobody, Who::Ann, Who::Root] {
                let leaves_traces = !case.call.starts_with("KV.");
                if leaves_traces {
                    server.prepare().await;
                }
                let asking = tokio::time::timeout(PATIENCE, server.ask(case, way, who));
                let Ok(answer) = asking.await else {
                    panic!("{way:?} {who:?} never had an answer to {}, {}", case.call, case.asked);
                };
                if leaves_traces {
                    server.tidy().await;
                }
                let is_right = was_admitted(case.call, &answer) == case.may(who);
                if !is_right {
                    let Case { call, asked, place, .. } = case;
                    wrong += &format!("{call}, {asked}, {place}, {way:?}, {who:?}: {answer:?}\n");
                }
                if case.call == "Auth.AuthDisable" && who == Who::Root {
                    server.enable_again().await;
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    page::check(&cases);
}
