//! Keeps a recovered cluster of one from serving beside another cluster.
//!
//! Its former peers can be down at its first start, or be recovered alone later. It therefore asks
//! them for as long as it is alone and its settings list them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use althing_core::ClusterId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::runtime::listener_set::Socket;
use crate::runtime::members::MembershipView;
use crate::runtime::peers::{
    BootstrapCheck, BootstrapRequest, NodeIdentity, RivalSearch, Transport,
};
use crate::runtime::recovery::RecoveredNode;
use crate::runtime::{Handle, NodeError, Settings, succession};

const PAUSE: Duration = Duration::from_secs(1);
/// How long a replaced cluster has to dial this node, and so to learn that it is removed.
const VERDICT_TIME: Duration = Duration::from_secs(15);

/// Returns the one of these addresses at which a cluster has a leader.
pub async fn find_serving_peer(
    settings: &Settings,
    transport: &Transport,
    addresses: &[String],
) -> Option<String> {
    search(settings, transport, addresses, Vec::new()).run().await
}

/// Fails if a cluster of one would serve beside another, at one of the `listed` addresses or, if
/// it is new, those of the cluster that it replaces.
pub async fn require_no_rival(
    settings: &Settings,
    transport: &Arc<Transport>,
    sockets: &[Socket],
    (recovered, NodeIdentity { cluster, node }): (&mut RecoveredNode, NodeIdentity),
    mut listed: Vec<String>,
) -> Result<(), NodeError> {
    let is_other = |address: &String| !settings.own_addresses().contains(address);
    listed.retain(is_other);
    if succession::is_recovered(&settings.data) {
        recovered.former_peers.clone_from(&listed);
    }

    let mut ignored = vec![cluster];
    let addresses = if recovered.is_new_and_alone {
        listed.extend_from_slice(recovered.predecessors.peers());
        listed.into_iter().filter(is_other).collect()
    } else if recovered.is_alone {
        // Those stop when they reach this node.
        ignored.extend(recovered.predecessors.clusters());
        recovered.former_peers.clone()
    } else {
        Vec::new()
    };
    if addresses.is_empty() {
        return Ok(());
    }

    let responder = BootstrapCheck {
        request: BootstrapRequest { cluster, node, protocol: settings.named_protocol() },
        name_id: node,
        others: Vec::new(),
        transport: Arc::clone(transport),
    };
    let sockets = sockets.iter().map(Socket::try_clone).collect::<io::Result<_>>()?;
    let search = search(settings, transport, &addresses, ignored);
    let rival = responder.respond_as_serving(sockets, search.run()).await?;
    rival.map_or(Ok(()), |address| Err(rival_at(&address)))
}

/// The search of a running node.
pub(crate) struct RivalWatch {
    transport: Arc<Transport>,
    former_peers: Vec<String>,
    own: ClusterId,
    replaced: Vec<ClusterId>,
    membership: watch::Receiver<MembershipView>,
}

impl RivalWatch {
    pub(crate) fn new(node: &RecoveredNode, handle: &Handle, transport: &Arc<Transport>) -> Self {
        Self {
            transport: Arc::clone(transport),
            former_peers: node.former_peers.clone(),
            own: handle.shared.cluster,
            replaced: node.predecessors.clusters(),
            membership: handle.shared.subscribe_membership(),
        }
    }

    /// Returns when this node must stop.
    pub(crate) async fn run(self, settings: &Settings) -> NodeError {
        if self.former_peers.is_empty() {
            return std::future::pending().await;
        }
        let search = |ignored| search(settings, &self.transport, &self.former_peers, ignored);
        let anyone = search(vec![self.own]);
        let strangers = search([&[self.own], &*self.replaced].concat());

        let mut serves_since = None;
        loop {
            sleep(PAUSE).await;
            let is_alone = self.membership.borrow().current.members().count() == 1;
            let rival = if is_alone { anyone.run_once().await } else { None };
            let Some(address) = rival else {
                serves_since = None;
                continue;
            };

            let since = serves_since.get_or_insert_with(Instant::now);
            if since.elapsed() > VERDICT_TIME || strangers.run_once().await.is_some() {
                return rival_at(&address);
            }
        }
    }
}

fn rival_at(address: &str) -> NodeError {
    tracing::error!("another cluster serves at {address}, or is about to");
    NodeError::RestoredAlone
}

fn search<'a>(
    settings: &Settings,
    transport: &'a Transport,
    addresses: &'a [String],
    ignored: Vec<ClusterId>,
) -> RivalSearch<'a> {
    let protocol = settings.named_protocol();
    let election_timeout = settings.election_timeout;
    RivalSearch { transport, addresses, protocol, ignored, election_timeout }
}
