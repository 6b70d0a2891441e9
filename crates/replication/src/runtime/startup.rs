//! What a node asks its peers before it starts.

use std::io;
use std::sync::Arc;

use crate::runtime::NodeError;
use crate::runtime::listener_set::Socket;
use crate::runtime::peers::{
    BootstrapCheck, BootstrapError, BootstrapRequest, JoinError, Joiner, NodeIdentity, Transport,
};
use crate::runtime::settings::{Settings, bootstrap_id_of_name};

/// Joins or bootstraps the cluster. It waits until the peers allow or refuse that.
pub async fn ask_peers(
    settings: &Settings,
    transport: &Arc<Transport>,
    sockets: &[Socket],
) -> Result<NodeIdentity, NodeError> {
    if !settings.join.is_empty() {
        return request_identity_from_cluster(settings, transport).await;
    }
    let sockets = sockets.iter().map(Socket::try_clone).collect::<io::Result<_>>()?;
    run_bootstrap_check(settings, transport, sockets).await
}

/// Checks with the other initial members that this node may bootstrap the cluster.
async fn run_bootstrap_check(
    settings: &Settings,
    transport: &Arc<Transport>,
    sockets: Vec<Socket>,
) -> Result<NodeIdentity, NodeError> {
    let identity = settings.identity(None);
    let NodeIdentity { cluster, node } = identity;
    let protocol = settings.named_protocol();
    let others = settings.members.iter().filter(|member| member.name != settings.name);
    let check = BootstrapCheck {
        request: BootstrapRequest { cluster, node, protocol },
        name_id: bootstrap_id_of_name(&settings.name),
        others: others.map(|member| member.peer.clone()).collect(),
        transport: Arc::clone(transport),
    };

    check.run(sockets).await?.map_err(|why| match why {
        BootstrapError::StartedBefore => NodeError::DataLost(node),
        BootstrapError::Removed => NodeError::Removed,
        BootstrapError::OtherProtocol(other) => NodeError::OtherProtocol(other),
    })?;

    tracing::info!("bootstrapping cluster {cluster} as member {node}");
    Ok(identity)
}

/// Requests this node's cluster and member ID from a running cluster.
async fn request_identity_from_cluster(
    settings: &Settings,
    transport: &Arc<Transport>,
) -> Result<NodeIdentity, NodeError> {
    let admitted = joiner(settings, transport).run().await.map_err(|why| match why {
        JoinError::StartedBefore(node) => NodeError::StartedBefore(node),
        JoinError::OtherProtocol(other) => NodeError::OtherProtocol(other),
    })?;
    tracing::info!("joining cluster {} as member {}", admitted.cluster, admitted.node);
    Ok(admitted)
}

fn joiner<'a>(settings: &'a Settings, transport: &'a Transport) -> Joiner<'a> {
    Joiner {
        members: &settings.join,
        address: &settings.advertise_peer,
        protocol: settings.named_protocol(),
        transport,
    }
}
