//! The bootstrap check. An initial member with an empty data folder verifies that the cluster is
//! new, and that it has not lost its data.
//!
//! The member polls all other initial members until it can decide. It refuses to start if any peer
//! reports that it has started before or was removed. It starts if a peer confirms with the leader
//! that it has never started. It also starts if no responding peer has cluster data and a majority
//! of the initial members, including itself, is empty. Waiting members respond to each other, so
//! all of them can start together.
//!
//! A member without its data folder may compute other IDs than it had, because `althing server
//! etcd` takes the cluster token from the folder. So it asks a peer of another cluster or protocol
//! again, in that peer's terms and by its name.
//!
//! # Undetected data loss
//! - The loss of most data folders together, or of a single-node cluster: no peer remembers the
//!   member.
//! - The loss of one data folder while another initial member has never started and the rest are
//!   unreachable: these two look like a new cluster.
//! - The loss of a data folder just after the first start, before the member recorded that
//!   start, if the peers that it contacted have restarted since.

use std::sync::Arc;
use std::time::Duration;

use althing_core::NodeId;
use althing_spawn::JoinSetExt as _;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Transport;
use super::frame::FrameError;
use super::handshake::{
    BootstrapRequest, BootstrapResponse, Handshake, HelloResponse, OtherProtocol,
};
use super::outbound::request_bootstrap;
use crate::runtime::Names;
use crate::runtime::listener_set::{Accepted, ListenerSet, Socket};

/// The bootstrap check of one initial member.
pub(crate) struct BootstrapCheck {
    pub(crate) request: BootstrapRequest,
    /// The member's [bootstrap ID](crate::runtime::settings::bootstrap_id_of_name).
    pub(crate) name_id: NodeId,
    /// The peer addresses of the other initial members, as `host:port`.
    pub(crate) others: Vec<String>,
    pub(crate) transport: Arc<Transport>,
}

/// The reason why a member must not bootstrap the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapError {
    /// The member has started before, and its data is missing.
    StartedBefore,
    /// The member was removed from the cluster.
    Removed,
    /// Too many peers use a different consensus protocol or protocol version.
    OtherProtocol(OtherProtocol),
}

const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum time to serve the bootstrap request of another member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bootstrap requests served concurrently.
const REQUESTS_MAX: usize = 64;

impl BootstrapCheck {
    /// Polls the peers until the check is decided, and serves their requests meanwhile.
    pub(crate) async fn run(self, sockets: Vec<Socket>) -> std::io::Result<BootstrapResult> {
        if self.others.is_empty() {
            return Ok(Ok(()));
        }

        let this = Arc::new(self);
        Arc::clone(&this).respond_during(sockets, BootstrapResponse::Empty, this.poll_peers()).await
    }

    /// Responds as a cluster that serves, so that of two nodes that start alone at most one does.
    pub(crate) async fn respond_as_serving<T>(
        self,
        sockets: Vec<Socket>,
        work: impl Future<Output = T>,
    ) -> std::io::Result<T> {
        Arc::new(self).respond_during(sockets, BootstrapResponse::NeverStarted, work).await
    }

    async fn respond_during<T>(
        self: Arc<Self>,
        sockets: Vec<Socket>,
        own: BootstrapResponse,
        work: impl Future<Output = T>,
    ) -> std::io::Result<T> {
        let listeners = ListenerSet::new(sockets)?;
        Ok(tokio::select! {
            result = work => result,
            never = self.serve_peers(listeners, own) => match never {},
        })
    }

    async fn poll_peers(&self) -> BootstrapResult {
        let mut backoff = BACKOFF_MIN;
        loop {
            let mut requests = JoinSet::new();
            for address in &self.others {
                let transport = self.transport.clone();
                let address = address.clone();
                let request = self.request.clone();
                let name_id = self.name_id;
                requests.spawn_boxed(async move {
                    let response = request_bootstrap(&transport, &address, request.clone()).await;
                    let by_name = match &response {
                        Ok(first) => {
                            let request = BootstrapRequest { node: name_id, ..request };
                            check_history_by_name(&transport, &address, request, first.clone())
                                .await
                        }
                        Err(_) => None,
                    };
                    (address, response, by_name)
                });
            }

            let mut responses = Vec::new();
            for (address, result, by_name) in requests.join_all().await {
                let why = self.waiting_reason(&result);
                responses.extend(result.into_iter().chain(by_name));
                if let Some(why) = self.transport.record_attempt(&address, why) {
                    tracing::info!("waiting to bootstrap the cluster: {address}: {why}");
                }
            }

            if let Some(result) = self.decide(&responses) {
                return result;
            }

            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Returns the reason to log if a response does not help to decide.
    fn waiting_reason(&self, result: &Result<BootstrapResponse, String>) -> Option<String> {
        match result {
            Ok(BootstrapResponse::Unknown) => Some(
                "the peer has cluster data, and cannot confirm yet that this member is new"
                    .to_owned(),
            ),
            Ok(BootstrapResponse::OtherCluster(cluster)) => Some(format!(
                "cluster ID mismatch: the peer belongs to cluster {cluster}; check the initial \
                 cluster, the cluster token and the write quorum on both nodes"
            )),
            Ok(BootstrapResponse::OtherProtocol(theirs)) => {
                Some(self.protocol_mismatch(theirs).to_string())
            }
            Ok(
                BootstrapResponse::Empty
                | BootstrapResponse::NeverStarted
                | BootstrapResponse::StartedBefore
                | BootstrapResponse::Removed,
            ) => None,
            Err(why) => Some(why.clone()),
        }
    }

    fn protocol_mismatch(&self, theirs: &str) -> OtherProtocol {
        OtherProtocol { ours: self.request.protocol.clone(), theirs: theirs.to_owned() }
    }

    /// Decides the check from one round of responses. Returns `None` if they are inconclusive.
    fn decide(&self, responses: &[BootstrapResponse]) -> Option<BootstrapResult> {
        let initial_members = self.others.len() + 1;
        let majority = initial_members / 2 + 1;
        let count = |wanted: &BootstrapResponse| {
            responses.iter().filter(|reported| *reported == wanted).count()
        };

        if count(&BootstrapResponse::Removed) > 0 {
            return Some(Err(BootstrapError::Removed));
        }
        if count(&BootstrapResponse::StartedBefore) > 0 {
            return Some(Err(BootstrapError::StartedBefore));
        }

        let others: Vec<&String> = responses
            .iter()
            .filter_map(|reported| match reported {
                BootstrapResponse::OtherProtocol(theirs) => Some(theirs),
                _ => None,
            })
            .collect();
        if let Some(theirs) = others.first().filter(|_| initial_members - others.len() < majority) {
            return Some(Err(BootstrapError::OtherProtocol(self.protocol_mismatch(theirs))));
        }

        if count(&BootstrapResponse::NeverStarted) > 0 {
            return Some(Ok(()));
        }
        let is_blank = count(&BootstrapResponse::Unknown) == 0;
        (is_blank && count(&BootstrapResponse::Empty) + 1 >= majority).then_some(Ok(()))
    }

    async fn serve_peers(
        self: Arc<Self>,
        mut listeners: ListenerSet,
        own: BootstrapResponse,
    ) -> std::convert::Infallible {
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        let mut requests = JoinSet::new();
        loop {
            while requests.try_join_next().is_some() {}
            let Ok(accepted @ Accepted { address, .. }) = listeners.accept().await else {
                sleep(BACKOFF_MIN).await;
                continue;
            };

            // At the limit, drop the connection. The peer retries.
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
            let this = Arc::clone(&self);
            let own = own.clone();
            requests.spawn_boxed(async move {
                let served = timeout(REQUEST_TIMEOUT, this.serve_request(accepted, own)).await;
                if let Ok(Err(error)) = served {
                    tracing::debug!("connection from {address}: {error}");
                }
                drop(permit);
            });
        }
    }

    /// Responds to a bootstrap request. Other requests are dropped, and their senders retry.
    async fn serve_request(
        &self,
        accepted: Accepted,
        own: BootstrapResponse,
    ) -> Result<(), FrameError> {
        let mut connection = self.transport.accept(accepted).await?;
        let BootstrapRequest { cluster, protocol, .. } = &self.request;
        let other = match Handshake::decode(connection.reader.next().await?)? {
            Handshake::Bootstrap(other) => other,
            Handshake::OtherVersion => {
                let refusal = HelloResponse::version_mismatch(protocol);
                return connection.send(|payload| refusal.encode(payload)).await;
            }
            Handshake::Hello(_) | Handshake::Join(_) | Handshake::Offer { .. } => return Ok(()),
        };

        let response = if other.cluster != *cluster {
            BootstrapResponse::OtherCluster(*cluster)
        } else if other.protocol != *protocol {
            BootstrapResponse::OtherProtocol(protocol.clone())
        } else {
            own
        };
        connection.send(|payload| response.encode(payload)).await
    }
}

/// Repeats a request with the cluster ID and protocol that `response` names. Returns what then
/// speaks against a bootstrap. Nothing speaks for it, because the peer would reject this member.
async fn check_history_by_name(
    transport: &Transport,
    address: &str,
    mut request: BootstrapRequest,
    mut response: BootstrapResponse,
) -> Option<BootstrapResponse> {
    let (_, names) = Names::split(&request.protocol);
    let has_other_names = |protocol: &str| Names::split(protocol).1.contradicts(&names);

    // A peer reports one mismatch at a time.
    for _ in 0..2 {
        match response {
            BootstrapResponse::OtherCluster(cluster) => request.cluster = cluster,
            // The member of that name in a cluster with other names is not this one.
            BootstrapResponse::OtherProtocol(protocol) if has_other_names(&protocol) => {
                return None;
            }
            BootstrapResponse::OtherProtocol(protocol) => request.protocol = protocol,
            _ => return None,
        }
        response = match request_bootstrap(transport, address, request.clone()).await {
            Ok(BootstrapResponse::StartedBefore) => return Some(BootstrapResponse::StartedBefore),
            Ok(BootstrapResponse::NeverStarted | BootstrapResponse::Unknown) | Err(_) => {
                return Some(BootstrapResponse::Unknown);
            }
            Ok(other) => other,
        };
    }
    None
}

/// The result of the bootstrap check.
pub(crate) type BootstrapResult = Result<(), BootstrapError>;

#[cfg(test)]
mod tests {
    use althing_core::ClusterId;

    use super::*;

    fn bootstrap(others: usize) -> BootstrapCheck {
        let request = BootstrapRequest {
            cluster: ClusterId(7),
            node: NodeId::new(1).expect("not zero"),
            protocol: "raft/1".to_owned(),
        };
        BootstrapCheck {
            name_id: request.node,
            request,
            others: vec![String::new(); others],
            transport: Arc::default(),
        }
    }

    #[test]
    fn an_empty_majority_bootstraps_the_cluster() {
        let decide = |others, responses: &[BootstrapResponse]| bootstrap(others).decide(responses);
        let nothing = || BootstrapResponse::Empty;
        assert_eq!(decide(2, &[]), None, "one of three");
        assert_eq!(decide(2, &[nothing()]), Some(Ok(())), "the third may be down");
        assert_eq!(decide(4, &[nothing()]), None, "two of five");
        assert_eq!(decide(3, &[nothing()]), None, "two of four");
        assert_eq!(decide(3, &[nothing(), nothing()]), Some(Ok(())));
        let elsewhere = BootstrapResponse::OtherCluster(ClusterId(8));
        assert_eq!(
            decide(2, &[elsewhere.clone(), elsewhere]),
            None,
            "they belong to another cluster"
        );
    }

    #[test]
    fn a_peer_with_data_must_confirm_that_the_member_is_new() {
        let decide = |responses: &[BootstrapResponse]| bootstrap(4).decide(responses);
        let nothing = || BootstrapResponse::Empty;
        let unknown = || BootstrapResponse::Unknown;
        assert_eq!(decide(&[nothing(), nothing(), unknown()]), None);
        assert_eq!(decide(&[unknown(), BootstrapResponse::NeverStarted]), Some(Ok(())));
    }

    #[test]
    fn a_started_or_removed_member_never_bootstraps() {
        let decide = |responses: &[BootstrapResponse]| bootstrap(4).decide(responses);
        let with = |reported: BootstrapResponse| {
            decide(&[
                BootstrapResponse::Empty,
                BootstrapResponse::NeverStarted,
                reported,
                BootstrapResponse::Empty,
            ])
        };
        assert_eq!(
            with(BootstrapResponse::StartedBefore),
            Some(Err(BootstrapError::StartedBefore))
        );
        assert_eq!(with(BootstrapResponse::Removed), Some(Err(BootstrapError::Removed)));
    }

    #[test]
    fn a_member_with_a_minority_protocol_is_rejected() {
        let paxos = || BootstrapResponse::OtherProtocol("paxos/1".to_owned());
        assert_eq!(bootstrap(2).decide(&[paxos()]), None, "the other may be the mistaken one");
        let refused = bootstrap(2).decide(&[paxos(), paxos()]);
        let ours = "raft/1".to_owned();
        let theirs = "paxos/1".to_owned();
        let expected = BootstrapError::OtherProtocol(OtherProtocol { ours, theirs });
        assert_eq!(refused, Some(Err(expected)));
    }
}
