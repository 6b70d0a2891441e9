//! How a newly added node obtains its member ID from a running cluster.

use std::time::Duration;

use althing_core::NodeId;
use tokio::time::sleep;

use super::handshake::{JoinRequest, JoinResponse, OtherProtocol};
use super::outbound::request_join;
use super::{NodeIdentity, Transport};

/// The procedure by which a node joins a running cluster.
///
/// The node polls the configured members for the member ID that belongs to its peer address. They
/// respond after a linearizable read. If the node has not been added yet, it keeps polling, because
/// an operator may start it first.
pub(crate) struct Joiner<'a> {
    /// The peer addresses of existing members, as `host:port`. There is at least one.
    pub(crate) members: &'a [String],
    /// The advertised peer address of this node.
    pub(crate) address: &'a str,
    pub(crate) protocol: String,
    pub(crate) transport: &'a Transport,
}

/// The reason why a node cannot join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinError {
    /// The member with this address has started before, with a different data folder.
    StartedBefore(NodeId),
    /// The cluster uses a different consensus protocol or protocol version.
    OtherProtocol(OtherProtocol),
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Joiner<'_> {
    /// Polls the members until one accepts or definitely rejects this node.
    pub(crate) async fn run(&self) -> Result<NodeIdentity, JoinError> {
        loop {
            for member in self.members {
                let why = match self.ask_to_join(member).await {
                    Ok(JoinResponse::Member { cluster, node }) => {
                        return Ok(NodeIdentity { cluster, node });
                    }
                    Ok(JoinResponse::StartedBefore(node)) => {
                        return Err(JoinError::StartedBefore(node));
                    }
                    Ok(JoinResponse::OtherProtocol(theirs)) => {
                        let ours = self.protocol.clone();
                        return Err(JoinError::OtherProtocol(OtherProtocol { ours, theirs }));
                    }
                    Ok(JoinResponse::NotAMember) => format!(
                        "waiting to be added: the cluster of {member} has no member at {}; run \
                         `althing server member add` on any machine, or call `add_member` in a \
                         program",
                        self.address
                    ),
                    Ok(JoinResponse::Unknown) => {
                        format!("waiting for the cluster: {member} has no leader")
                    }
                    Err(why) => format!("waiting for the cluster: cannot reach {member}: {why}"),
                };

                if let Some(why) = self.transport.record_attempt(member, Some(why)) {
                    tracing::info!("{why}");
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask_to_join(&self, member: &str) -> Result<JoinResponse, String> {
        let request =
            JoinRequest { protocol: self.protocol.clone(), address: self.address.to_owned() };
        request_join(self.transport, member, request).await
    }
}
