//! Finds a cluster that serves at the addresses of former peers, while a node goes on alone.
//!
//! The question is a bootstrap request for a member that does not exist. Every version confirms
//! that only with a quorum.

use std::time::Duration;

use althing_core::{ClusterId, NodeId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Transport;
use super::handshake::{BootstrapRequest, BootstrapResponse};
use super::outbound::{BOOTSTRAP_TIMEOUT, request_bootstrap};

/// How many election timeouts a peer without a leader has to find one.
const ELECTION_TIMEOUTS: u32 = 3;
/// How long a peer has to respond whose port is open, as it is while the peer loads its data.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Bounds one question, with its look-ups.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct RivalSearch<'a> {
    pub(crate) transport: &'a Transport,
    pub(crate) addresses: &'a [String],
    pub(crate) protocol: String,
    /// Clusters that are no rivals, such as that of this node, which can be among the addresses.
    pub(crate) ignored: Vec<ClusterId>,
    pub(crate) election_timeout: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Peer {
    Absent,
    Leaderless,
    Silent,
    Serving,
}

impl RivalSearch<'_> {
    /// Returns the address of a peer that serves. One that cannot be reached does not.
    pub(crate) async fn run(&self) -> Option<String> {
        let start = Instant::now();
        loop {
            let patience = match self.ask_all().await? {
                (Peer::Serving, address) => return Some(address.clone()),
                (Peer::Silent, _) => SILENCE_MAX,
                (Peer::Leaderless, _) => ELECTION_TIMEOUTS * self.election_timeout,
                (Peer::Absent, _) => return None,
            };
            if start.elapsed() > patience {
                return None;
            }
            sleep(PAUSE).await;
        }
    }

    /// Like [`Self::run`], but waits for no election.
    pub(crate) async fn run_once(&self) -> Option<String> {
        let (peer, address) = self.ask_all().await?;
        (peer == Peer::Serving).then(|| address.clone())
    }

    /// Returns the peer that is closest to serving.
    async fn ask_all(&self) -> Option<(Peer, &String)> {
        let ask = |address| timeout(QUESTION_TIMEOUT, self.ask(address));
        let answers = join_all(Vec::from_iter(self.addresses.iter().map(String::as_str).map(ask)));
        let peers = answers.await.into_iter().map(|answer| answer.unwrap_or(Peer::Absent));
        peers.zip(self.addresses).max()
    }

    async fn ask(&self, address: &str) -> Peer {
        let node = const { NodeId::new(1).expect("not zero") };
        let protocol = self.protocol.clone();
        let mut request = BootstrapRequest { cluster: ClusterId(0), node, protocol };

        // A peer reports one mismatch at a time.
        for _ in 0..3 {
            let start = Instant::now();
            match request_bootstrap(self.transport, address, request.clone()).await {
                Ok(BootstrapResponse::OtherCluster(it)) if self.ignored.contains(&it) => break,
                Ok(BootstrapResponse::OtherCluster(cluster)) => request.cluster = cluster,
                Ok(BootstrapResponse::OtherProtocol(protocol)) => request.protocol = protocol,
                Ok(BootstrapResponse::NeverStarted) => return Peer::Serving,
                Ok(BootstrapResponse::Unknown) => return Peer::Leaderless,
                Err(_)
                    if start.elapsed() >= BOOTSTRAP_TIMEOUT
                        && self.transport.has_open_port(address, BOOTSTRAP_TIMEOUT).await =>
                {
                    return Peer::Silent;
                }
                Ok(_) | Err(_) => break,
            }
        }
        Peer::Absent
    }
}
