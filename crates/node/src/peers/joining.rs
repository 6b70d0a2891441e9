//! How a newly added node obtains its member ID from a running cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::NodeId;
use tokio::time::sleep;

use super::handshake::{Admission, Inquiry, OtherProtocol};
use super::outbound::inquire;
use super::{Membership, Tls};

/// The procedure by which a node joins a running cluster.
///
/// The node polls the configured members for the member ID that belongs to its peer address. They
/// respond after a linearizable read. If the node has not been added yet, it keeps polling, because
/// an operator may start it first.
pub(crate) struct Joining<'a> {
    /// The peer addresses of existing members, as `host:port`. There is at least one.
    pub(crate) members: &'a [String],
    /// The advertised peer address of this node.
    pub(crate) address: &'a str,
    pub(crate) protocol: &'static str,
    pub(crate) tls: &'a Tls,
}

/// The reason why a node cannot join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotAdmitted {
    /// The member with this address has started before, with a different data folder.
    StartedBefore(NodeId),
    /// The cluster uses a different consensus protocol or protocol version.
    OtherProtocol(OtherProtocol),
}

const PAUSE: Duration = Duration::from_millis(500);

impl Joining<'_> {
    /// Polls the members until one accepts or definitely rejects this node.
    pub(crate) async fn ask(&self) -> Result<Membership, NotAdmitted> {
        let mut told: BTreeMap<&str, String> = BTreeMap::new();
        loop {
            for member in self.members {
                let inquiry = Inquiry {
                    protocol: self.protocol.to_owned(),
                    address: self.address.to_owned(),
                };
                let why = match inquire(self.tls, member, inquiry).await {
                    Ok(Admission::Member { cluster, node }) => {
                        return Ok(Membership { cluster, node });
                    }
                    Ok(Admission::StartedBefore(node)) => {
                        return Err(NotAdmitted::StartedBefore(node));
                    }
                    Ok(Admission::OtherProtocol(theirs)) => {
                        let ours = self.protocol.to_owned();
                        return Err(NotAdmitted::OtherProtocol(OtherProtocol { ours, theirs }));
                    }
                    Ok(Admission::NotAMember) => format!(
                        "waiting to be added: the cluster of {member} has no member at {}; run \
                         `althing member add` on any machine",
                        self.address
                    ),
                    Ok(Admission::Unknown) => {
                        format!("waiting for the cluster: {member} has no leader")
                    }
                    Err(why) => format!("waiting for the cluster: cannot reach {member}: {why}"),
                };
                // Log each reason only once per member.
                if told.get(member.as_str()) != Some(&why) {
                    tracing::info!("{why}");
                    told.insert(member, why);
                }
            }
            sleep(PAUSE).await;
        }
    }
}
