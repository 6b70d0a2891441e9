//! Sends each script to the node that has its keys: the only one, the primary that the sentinels
//! name, or a shard of a cluster.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use althing_engine_api::engine::Weakness;
use althing_engine_api::queue::GroupName;
use althing_engine_api::{EngineUrl, Error, ErrorKind, Host};
use redis::{FromRedisValue, Script, ToRedisArgs};
use tokio::time::{Instant, sleep};

use super::access::{Access, PORT, input_error};
use super::cluster::Cluster;
use super::failure::REPLICAS_HINT;
use super::link::Call;
use super::node::{Events, Node, REQUEST_TIMEOUT, Target};
use super::pubsub::Listener;
use super::sentinel::Sentinels;

/// Maximum time to connect where another node may serve instead.
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request that no node has executed is sent again, and the pause in between.
const RETRY_PERIOD: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The client for the server, Sentinel service or cluster of one URL.
pub(super) struct Server {
    topology: Topology,
    /// Names the server in messages.
    description: String,
    prefix: String,
    /// The prefix of keys and channels. Its braces form a hash tag, which keeps the keys in one
    /// slot.
    root: String,
    /// The number of replicas that must have a script's writes before its result counts.
    replicas: u32,
    accepts_replica: bool,
    script: Script,
    /// A script that changes nothing.
    probe: Script,
    events: Arc<Events>,
}

enum Topology {
    Single(Arc<Node>),
    Sentinel(Box<Sentinels>),
    Cluster(Arc<Node>),
}

impl Server {
    /// Parses the URL. Does not connect.
    pub(super) async fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        let prefix = url.take("prefix").unwrap_or_else(|| "althing".to_owned());
        if prefix.is_empty() || prefix.contains(['{', '}']) {
            let message = format!("invalid value `{prefix}` for the URL option `prefix`");
            return Err(input_error(&message).with_hint("use a non-empty value without braces"));
        }
        let events = Arc::<Events>::default();
        let topology = Topology::new(url, events.clone()).await?;
        let replicas = url.take_parsed("replicas")?.unwrap_or(0);
        Ok(Self {
            description: match &topology {
                Topology::Single(node) => node.address().to_owned(),
                Topology::Sentinel(_) | Topology::Cluster(_) => url.to_string(),
            },
            root: format!("{{{prefix}}}"),
            prefix,
            replicas,
            accepts_replica: Weakness::is_accepted("replica", url.take_accepted()),
            script: build_script(&topology, replicas, include_str!("state.lua")),
            probe: build_script(&topology, replicas, "return respond()"),
            topology,
            events,
        })
    }

    /// Returns the address of a single server, or else the URL without its secrets.
    pub(super) fn description(&self) -> &str {
        &self.description
    }

    pub(super) const fn replicas(&self) -> u32 {
        self.replicas
    }

    pub(super) const fn accepts_replica(&self) -> bool {
        self.accepts_replica
    }

    pub(super) const fn is_cluster(&self) -> bool {
        matches!(self.topology, Topology::Cluster(_))
    }

    pub(super) const fn follows_failovers(&self) -> bool {
        !matches!(self.topology, Topology::Single(_))
    }

    /// Returns the number of times that requests may have started to reach another server.
    pub(super) fn breaks(&self) -> u64 {
        self.events.breaks.load(Ordering::Relaxed)
    }

    /// Returns the prefix of the keys of locks and entries.
    pub(super) fn root(&self) -> &str {
        &self.root
    }

    /// Returns the prefix of a queue's keys. In a cluster, each queue has its own slot.
    pub(super) fn queue_root(&self, queue: &str) -> Cow<'_, str> {
        if self.is_cluster() {
            // The suffix avoids a collision with a client whose prefix is `PREFIX/QUEUE`.
            format!("{{{}/{queue}}}:queue", self.prefix).into()
        } else {
            self.root().into()
        }
    }

    /// Returns the nodes that accept writes now: at least one.
    pub(super) async fn primaries(&self) -> Result<Vec<Arc<Node>>, Error> {
        self.node().await?.primaries().await
    }

    /// Returns the script that runs `prelude.lua` and then `body`.
    pub(super) fn script(&self, body: &str) -> Script {
        build_script(&self.topology, self.replicas, body)
    }

    /// Runs one operation of `state.lua`.
    pub(super) async fn run_script<T: FromRedisValue>(
        &self,
        operation: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error> {
        self.run(&self.script, &self.root, operation, arguments).await
    }

    /// Runs one operation of `script` on the keys that start with `root`.
    pub(super) async fn run<T: FromRedisValue>(
        &self,
        script: &Script,
        root: &str,
        operation: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error> {
        let mut call = self.call(script, root);
        call.invocation.arg(operation).arg(arguments);
        let call = &call;
        let run = |node: Arc<Node>| async move {
            if node.lacks_replicas(root) {
                self.check_replicas(&node, root).await?;
            }
            node.run(call).await
        };
        self.route(run).await
    }

    /// Registers a listener for messages on these channels that start with `prefix`. Sends no
    /// request.
    pub(super) fn register_listener(
        &self,
        channels: impl IntoIterator<Item = String>,
        prefix: &str,
    ) -> Listener {
        let channels = channels.into_iter().map(|channel| format!("{}:{channel}", self.root));
        self.events.pubsub.register_listener(channels.collect(), prefix)
    }

    /// Registers a listener for the new messages of `group`. It also gets the calls for `id` in the
    /// group's line, unless that is empty. Sends no request.
    pub(super) fn register_queue_listener(&self, group: &GroupName, id: &str) -> Listener {
        let all = format!("{}:q:{group}", self.queue_root(group.queue()));
        let own = (!id.is_empty()).then(|| format!("{all}:idle:{id}"));
        let channels = [all].into_iter().chain(own);
        self.events.pubsub.register_listener(channels.collect(), "")
    }

    /// Subscribes to the listener's channels. Afterwards the listener gets every message, or is
    /// woken to subscribe again.
    ///
    /// A cluster passes each message to all nodes, so a subscription outlasts a move of its slot.
    pub(super) async fn subscribe(&self, listener: &Listener) -> Result<(), Error> {
        self.route(|node| async move { node.subscribe(listener).await }).await
    }

    fn call<'a>(&self, script: &'a Script, root: &'a str) -> Call<'a> {
        Call {
            script,
            invocation: script.key(root),
            root,
            replicas: self.replicas,
            accepts_replica: self.accepts_replica,
        }
    }

    /// Fails before a request is sent if the node still lacks replicas. Otherwise each claim would
    /// use up an attempt of messages that no consumer gets, and each repeated send would store a
    /// copy.
    async fn check_replicas(&self, node: &Node, root: &str) -> Result<(), Error> {
        match node.run(&self.call(&self.probe, root)).await {
            Err(error) if error.kind() == ErrorKind::Unknown => {
                Err(Error::new(ErrorKind::Unreachable, error.message()).with_hint(REPLICAS_HINT))
            }
            checked => checked,
        }
    }

    /// Sends a request. During a failover it tries again for a while, but never after the request
    /// may have been executed.
    async fn route<T, Response: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn(Arc<Node>) -> Response,
    ) -> Result<T, Error> {
        let start = Instant::now();
        loop {
            let error = match async { request(self.node().await?).await }.await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if let Topology::Sentinel(sentinels) = &self.topology
                && error.is_transient()
            {
                sentinels.doubt();
            }
            let may_retry = self.follows_failovers() && start.elapsed() < RETRY_PERIOD;
            if !may_retry || error.kind() != ErrorKind::Unreachable {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn node(&self) -> Result<Arc<Node>, Error> {
        match &self.topology {
            Topology::Single(node) | Topology::Cluster(node) => Ok(node.clone()),
            Topology::Sentinel(sentinels) => sentinels.primary().await,
        }
    }
}

althing_engine_api::debug_fields!(Server, description, root);

impl Topology {
    async fn new(url: &mut EngineUrl, events: Arc<Events>) -> Result<Self, Error> {
        if url.scheme().ends_with("+sentinel") {
            let access = Access::new(url, FAILOVER_CONNECT_TIMEOUT, events).await?;
            return Sentinels::new(url, access).map(Box::new).map(Self::Sentinel);
        }
        if url.scheme().ends_with("+cluster") {
            let access = Access::new(url, FAILOVER_CONNECT_TIMEOUT, Arc::default()).await?;
            let cluster = Cluster::new(url, access)?;
            let name = cluster.name();
            let node = Node::new(Target::Cluster(cluster), name, REQUEST_TIMEOUT, events);
            return Ok(Self::Cluster(Arc::new(node)));
        }
        let access = Access::new(url, REQUEST_TIMEOUT, events).await?;
        let access = access.with_database(url.path().trim_matches('/'))?;
        let node = match (url.take("socket"), url.hosts()) {
            (_, [_, _, ..]) => {
                let scheme = url.scheme();
                let hint = format!(
                    "write `{scheme}+sentinel://HOST,HOST/SERVICE` or \
                     `{scheme}+cluster://HOST,HOST`"
                );
                Err(input_error(&format!("a `{scheme}:` URL takes only one host")).with_hint(hint))
            }
            (Some(path), _) => access.socket_node(path),
            (None, [host]) => access.node(host, PORT),
            (None, []) => access.node(&Host { name: "localhost".to_owned(), port: None }, PORT),
        };
        node.map(Self::Single)
    }
}

fn build_script(topology: &Topology, replicas: u32, body: &str) -> Script {
    let guard = match (topology, replicas) {
        (Topology::Single(_), 0) => "none",
        (_, 0) => "primary",
        _ => "replicas",
    };
    let is_cluster = matches!(topology, Topology::Cluster(_));
    let settings = format!("local GUARD, IS_CLUSTER = '{guard}', {is_cluster}");
    Script::new(&format!("{settings}\n{}{body}", include_str!("prelude.lua")))
}
