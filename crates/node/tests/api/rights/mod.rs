//! Tests the authorization of every call, as an anonymous client, a restricted user and root, over
//! gRPC and JSON.
//!
//! This test generates `docs/reference/server/authorization.md`. Run it with `UPDATE_GOLDENFILES=1`
//! after an intended change.

mod call;
mod cases;
mod page;
mod server;

use std::time::Duration;

use tonic::{Code, Status};

use call::Transport;
use cases::{Case, cases};
use server::Server;

/// Timeout for operations that are expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The identity that a request is sent with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    /// A client without a token.
    Anonymous,
    /// The user ann, who may read `read`, write `write`, and read and write the prefix `both/`.
    Ann,
    /// A user with the role root.
    Root,
}

impl Case {
    /// Whether `caller` is expected to be permitted.
    fn is_permitted(&self, caller: Caller) -> bool {
        match caller {
            Caller::Anonymous => {
                ["Auth.Authenticate", "Auth.AuthStatus", "Cluster.MemberList"].contains(&self.call)
            }
            Caller::Ann => self.ann,
            Caller::Root => true,
        }
    }
}

/// Whether the call passed authorization. It may still have failed for another reason.
fn was_permitted(call: &str, response: &Result<String, Status>) -> bool {
    match response {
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
async fn every_call_is_authorized_as_documented() {
    let mut server = Server::start().await;
    let cases = cases();
    let mut wrong = String::new();
    for case in &cases {
        for transport in [Transport::Grpc, Transport::Json] {
            if transport == Transport::Json && case.path.is_none() {
                continue;
            }
            for caller in [Caller::Anonymous, Caller::Ann, Caller::Root] {
                let has_side_effects = !case.call.starts_with("KV.");
                if has_side_effects {
                    server.prepare().await;
                }
                let request = tokio::time::timeout(TIMEOUT, server.send(case, transport, caller));
                let Ok(response) = request.await else {
                    panic!(
                        "{transport:?} {caller:?} timed out: {}, {}",
                        case.call, case.description
                    );
                };
                if has_side_effects {
                    server.clean_up().await;
                }
                let is_right = was_permitted(case.call, &response) == case.is_permitted(caller);
                if !is_right {
                    let Case { call, description, position, .. } = case;
                    let request = format!("{call}, {description}, {position}");
                    wrong += &format!("{request}, {transport:?}, {caller:?}: {response:?}\n");
                }
                if case.call == "Auth.AuthDisable" && caller == Caller::Root {
                    server.enable_auth().await;
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    page::check(&cases);
}
