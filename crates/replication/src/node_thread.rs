//! The thread that recovers a node and runs its driver, apart from the user's runtime.

use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use althing_core::NodeId;
use althing_state_machine::{Record, Roster};
use althing_storage::RealDisk;
use tokio::sync::{SetOnce, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::applier::{Applier, ApplyOutcome, Proposal};
use crate::factory::Factory;
use crate::host::MachineHost;
use crate::runtime::recovery::{RecoveredNode, recover_identity};
use crate::runtime::{
    Handle, NodeError, PlainText, ProposedCommand, ReplicaState, RequestError, RequestSender,
    Requests, Runtime, Settings, Transport, ask_peers,
};
use crate::{Config, Error, ErrorKind, StateMachine};

/// Set once the folder and the port are free again.
pub(crate) type EndSignal = Arc<SetOnce<Result<(), Error>>>;

/// A running node.
pub(crate) struct Node<M: StateMachine> {
    pub(crate) host: Arc<MachineHost<M>>,
    pub(crate) handle: Handle,
    pub(crate) transport: Arc<Transport>,
    pub(crate) settings: Settings,
    pub(crate) id_retention: Duration,
    proposals: RequestSender<Proposal<M>>,
}

/// Starts a node, which runs until `stop` changes or its sender is dropped.
pub(crate) async fn start<M: StateMachine>(
    config: Config,
    factory: Factory<M>,
    stop: watch::Receiver<()>,
) -> Result<(Arc<Node<M>>, EndSignal), Error> {
    let (ready, node) = oneshot::channel();
    let ended = EndSignal::default();
    let end = ended.clone();

    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Error::of_node)?;
        // A task is polled without the system call that precedes each poll of `block_on`.
        let outcome = runtime
            .block_on(runtime.spawn(althing_spawn::boxed(run(config, factory, stop, ready))));
        outcome.map_err(|error| Error::new(ErrorKind::Stopped, error))?
    };

    let thread = thread::Builder::new().name("althing-node".into());
    thread.spawn(move || end.set(run())).map_err(Error::of_node)?;

    match node.await {
        Ok(node) => Ok((node, ended)),
        Err(_) => Err(cause_of_stop(&ended).await),
    }
}

pub(crate) async fn cause_of_stop(ended: &EndSignal) -> Error {
    let error = ended.wait().await.clone().err();
    error.unwrap_or_else(|| Error::new(ErrorKind::Stopped, "the node was shut down"))
}

async fn run<M: StateMachine>(
    config: Config,
    factory: Factory<M>,
    mut stop: watch::Receiver<()>,
    ready: oneshot::Sender<Arc<Node<M>>>,
) -> Result<(), Error> {
    let version = Roster::started_version(M::VERSION)
        .ok_or_else(|| Error::input("`VERSION` must be below 2,147,483,648"))?;
    let (node, runtime) = tokio::select! {
        recovered = open_node(config, factory) => recovered?,
        _ = stop.changed() => return Ok(()),
    };

    let host = node.host.clone();
    let committed = runtime.recovered.committed;
    althing_spawn::task(async move {
        node.handle.replayed(committed).await;
        // The caller may have stopped waiting.
        let _ = ready.send(node.clone());
        let announce = async {
            node.propose_started_record(version).await;
            node.record_names().await;
            node.publish_address().await;
        };
        tokio::join!(
            announce,
            node.resign_while_diverged(),
            node.wake_when_due(),
            node.publish_metrics()
        );
    });

    let stopping = runtime.run(async { _ = stop.changed().await }).await;
    host.leader.send_replace(None);
    let outcome = stopping.map_err(Error::of_node)?.join().await;
    outcome
        .map_err(|error| host.fault.get().cloned().unwrap_or_else(|| Error::of_node(error)))
        .inspect_err(|error| tracing::error!("the node has stopped: {error}"))
}

async fn open_node<M: StateMachine>(
    config: Config,
    factory: Factory<M>,
) -> Result<(Arc<Node<M>>, Runtime<Applier<M>>), Error> {
    let settings = config.validated_settings::<M>()?;
    let tls = config.open_tls(&settings.advertise_peer)?;
    if let Some(tls) = &tls {
        althing_spawn::task(tls.clone().reload_periodically(drop));
    }
    let transport = Arc::new(Transport::new(tls, PlainText::Never));

    let disk =
        RealDisk::open(&settings.data).map_err(|error| Error::of_node(NodeError::Open(error)))?;
    let sockets = vec![listen(&config, &settings)?.into()];

    let identity = match recover_identity(&settings, &disk).map_err(Error::of_node)? {
        Some(identity) => identity,
        None => {
            let asked = timeout(config.open_timeout, ask_peers(&settings, &transport, &sockets));
            let late = |_| {
                let message =
                    transport.append_peer_errors("the other members have not admitted this node");
                Error::new(ErrorKind::Unavailable, message)
            };
            asked.await.map_err(late)?.map_err(Error::of_node)?
        }
    };

    if !settings.join.is_empty() && identity.node == settings.node_id(&settings.name) {
        return Err(Error::input(
            "this member is a founder of the cluster; open it without `join`",
        ));
    }

    let (recovered, state) =
        RecoveredNode::recover::<Applier<M>>(&settings, disk, identity, &factory)
            .map_err(Error::of_node)?;
    let replica = ReplicaState::new(identity, settings.initial_members(), settings.request_timeout);
    let host = Arc::new(MachineHost::new(replica, state, factory));
    let application =
        Applier::start(host.clone(), config.listed_members()?).map_err(Error::of_node)?;

    let (handle, common) = Handle::new(host.clone());
    let (proposals, own) = RequestSender::new();
    let node = Arc::new(Node {
        host,
        handle: handle.clone(),
        transport: transport.clone(),
        settings: settings.clone(),
        id_retention: config.id_retention,
        proposals,
    });

    let requests = Requests { common, own };
    Ok((node, Runtime { settings, sockets, transport, recovered, handle, requests, application }))
}

fn listen(config: &Config, settings: &Settings) -> Result<TcpListener, Error> {
    let address = config.listen.as_ref().unwrap_or(&settings.advertise_peer);
    let socket = TcpListener::bind(address)
        .map_err(|error| Error::input(format!("cannot listen on {address}: {error}")))?;

    let is_local = socket.local_addr().is_ok_and(|it| it.ip().to_canonical().is_loopback());
    if settings.peer_tls.is_none() && !is_local && !config.allows_plain_text {
        tracing::warn!(
            "whoever reaches {address} can act as a member; call `tls` on the configuration, or \
             `allow_plain_text` if the network is trusted"
        );
    }
    Ok(socket)
}

impl<M: StateMachine> Node<M> {
    pub(crate) fn is_unreachable(&self, member: NodeId) -> bool {
        member != self.handle.node && self.handle.metrics().peers.of(member).connections.get() == 0
    }

    pub(crate) async fn propose(
        &self,
        record: &Record<'_>,
    ) -> Result<ApplyOutcome<M>, RequestError> {
        let start = Instant::now();
        loop {
            let id = self.handle.next_proposal_id();
            let payload =
                ProposedCommand::encode(self.handle.node, id, |bytes| record.encode(bytes));
            match self.proposals.call(|respond| Proposal { id, payload, respond }).await {
                // A leader refuses proposals while it hands over.
                Err(RequestError::NoLeader) if start.elapsed() < self.settings.request_timeout => {
                    sleep(self.settings.heartbeat_interval / 10).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn propose_started_record(&self, version: u32) {
        let name = self.settings.name.clone();
        let record = Record::Started { node: self.handle.node, name, version };
        while self.propose(&record).await.is_err() {
            sleep(self.settings.heartbeat_interval).await;
        }
    }

    async fn record_names(&self) {
        let settings = self.settings.clone();
        if let Ok(Err(error)) = althing_spawn::blocking_task(move || settings.save_initial()).await
        {
            tracing::warn!("cannot record the names in the data folder: {error}");
        }
    }

    /// Writes this member's address to the log if it has moved. It waits while another member has
    /// that address there.
    async fn publish_address(&self) {
        let address = &self.settings.advertise_peer;
        let is_outdated = || {
            let own = self.handle.members().remove(&self.handle.node);
            own.is_some_and(|own| !own.addresses().contains(address))
        };

        while is_outdated() {
            let urls = vec![self.settings.peer_url(address)];
            if let Err(error) = self.handle.update_member(self.handle.node, urls).await {
                tracing::debug!("cannot record the new address {address}: {error}");
            }
            sleep(self.settings.election_timeout).await;
        }
    }

    /// Hands the leadership over while this node has diverged. It sends no snapshots then, which
    /// others may need.
    async fn resign_while_diverged(&self) {
        let is_undiverged = |node| self.host.divergence_index(node).is_none();
        loop {
            sleep(5 * self.settings.election_timeout).await;

            let peers = self.handle.metrics().peers.all().into_iter();
            let mut connected =
                peers.filter(|(_, traffic)| traffic.connections.get() > 0).map(|(node, _)| node);
            let members = self.handle.membership().committed;
            if !is_undiverged(self.handle.node)
                && let Some(to) =
                    connected.find(|node| is_undiverged(*node) && !members.is_learner(*node))
            {
                // Only a leader can, and the next round tries again.
                let _ = self.handle.transfer_leadership(to).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warns(config: &Config) -> bool {
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().expect("it exists"));
        let settings = Settings::new("a", "", Vec::new());
        tracing::subscriber::with_default(subscriber.finish(), || listen(config, &settings))
            .expect("a free port");
        std::fs::read_to_string(log).expect("text").contains("can act as a member")
    }

    #[test]
    fn plain_text_beyond_loopback_gets_a_warning_unless_it_is_allowed() {
        let config = |address| Config::new("", "a", ["a=127.0.0.1:1"]).listen(address);
        assert!(warns(&config("0.0.0.0:0")));
        assert!(!warns(&config("0.0.0.0:0").allow_plain_text()));
        assert!(!warns(&config("127.0.0.1:0")));
    }
}
