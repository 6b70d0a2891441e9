//! Finds the node of a Redis Cluster that has a slot.
//!
//! A client uses few slots, so it keeps no map of them all. It asks any node, and remembers where
//! `MOVED` sent it. It never follows `ASK`: a script must wait until all its keys have moved.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind, Host};
use redis::{Value, from_redis_value_ref};

use super::access::{Access, PORT, input_error};
use super::failure::CLUSTER_HINT;
use super::node::Node;

/// Maximum number of remembered owners. Beyond it, all are learned again.
const OWNERS_MAX: usize = 16_384;
/// Maximum number of nodes that are remembered beside those of the URL.
const LEARNED_MAX: usize = 256;

/// The nodes of one cluster.
pub(super) struct Cluster {
    access: Access,
    /// The nodes of the URL. They are never forgotten, because their names can get new addresses.
    seeds: Vec<Arc<Node>>,
    routes: Mutex<Routes>,
}

struct Routes {
    /// The first gets the requests without a known owner. A node that fails goes to the end.
    nodes: Vec<Arc<Node>>,
    /// The node of each key prefix.
    owners: HashMap<String, Arc<Node>>,
}

impl Cluster {
    /// Parses the URL. Does not connect.
    pub(super) fn new(url: &EngineUrl, access: Access) -> Result<Self, Error> {
        if url.hosts().is_empty() || !matches!(url.path().trim_matches('/'), "" | "0") {
            let message = "the URL of a cluster needs a host, and no database";
            return Err(input_error(message).with_hint(CLUSTER_HINT));
        }
        let seeds = url.hosts().iter().map(|host| access.node(host, PORT));
        let seeds: Vec<_> = seeds.collect::<Result<_, _>>()?;
        let routes = Mutex::new(Routes { nodes: seeds.clone(), owners: HashMap::new() });
        Ok(Self { access, seeds, routes })
    }

    /// Returns at least one primary. Also learns the replicas, to ask them if the others fail.
    pub(super) async fn primaries(&self) -> Result<Vec<Arc<Node>>, Error> {
        let mut errors = Vec::new();
        for seed in &self.seeds {
            match self.primaries_known_to(seed).await {
                Ok(primaries) => return Ok(primaries),
                Err(error) => errors.push(error),
            }
            self.routes.lock().put_last(seed);
        }
        Err(errors.into_iter().min_by_key(Error::is_transient).expect("the URL has a host"))
    }

    /// Returns the node to ask for the keys that start with `root`.
    pub(super) fn node_for(&self, root: &str) -> Arc<Node> {
        let routes = self.routes.lock();
        routes.owners.get(root).unwrap_or(&routes.nodes[0]).clone()
    }

    /// Records that `node` has sent the request for `root` to `address`.
    pub(super) fn follow(&self, root: &str, node: &Node, address: &str) -> Result<(), Error> {
        let (name, port) = address.rsplit_once(':').unwrap_or_default();
        let owner = self.learn(node, name, port.parse().map_err(|_| layout_error(node))?)?;
        let owners = &mut self.routes.lock().owners;
        if owners.len() >= OWNERS_MAX {
            owners.clear();
        }
        owners.insert(root.to_owned(), owner);
        Ok(())
    }

    /// Makes the next request for `root` ask another node than the one that has failed.
    pub(super) fn avoid(&self, root: &str, node: &Arc<Node>) {
        let mut routes = self.routes.lock();
        routes.owners.remove(root);
        routes.put_last(node);
    }

    async fn primaries_known_to(&self, seed: &Node) -> Result<Vec<Arc<Node>>, Error> {
        let ranges: Vec<Vec<Value>> = seed.query(redis::cmd("CLUSTER").arg("SLOTS")).await?;
        let mut primaries = BTreeMap::new();
        // A range has its first and last slot, its primary, and its replicas.
        for (index, fields) in ranges.iter().flat_map(|range| range.iter().skip(2).enumerate()) {
            let (name, port) = parse_endpoint(fields).ok_or_else(|| layout_error(seed))?;
            let node = self.learn(seed, &name, port)?;
            if index == 0 {
                primaries.insert(node.address().to_owned(), node);
            }
        }
        if primaries.is_empty() {
            let message = format!("the cluster of {} has no slots assigned", seed.address());
            return Err(Error::new(ErrorKind::Unreachable, message)
                .with_hint("run `redis-cli --cluster create`"));
        }
        Ok(primaries.into_values().collect())
    }

    /// Returns the node that `source` has named. An empty name means the host of `source`.
    fn learn(&self, source: &Node, name: &str, port: u16) -> Result<Arc<Node>, Error> {
        let name = match name {
            "" => source.address().parse::<Host>()?.name,
            "?" => return Err(layout_error(source)),
            _ => name.trim_matches(['[', ']']).to_owned(),
        };
        let host = Host { name, port: Some(port) };
        let (address, nodes) = (host.with_port(PORT), &mut self.routes.lock().nodes);
        if let Some(known) = nodes.iter().find(|node| node.address() == address) {
            return Ok(known.clone());
        }
        let is_learned = |node: &Arc<Node>| !self.seeds.iter().any(|it| Arc::ptr_eq(it, node));
        if nodes.len() >= self.seeds.len() + LEARNED_MAX
            && let Some(last) = nodes.iter().rposition(is_learned)
        {
            nodes.remove(last);
        }
        let node = self.access.node(&host, PORT)?;
        nodes.push(node.clone());
        Ok(node)
    }
}

impl Routes {
    fn put_last(&mut self, node: &Arc<Node>) {
        self.nodes.sort_by_key(|other| Arc::ptr_eq(other, node));
    }
}

fn parse_endpoint(fields: &Value) -> Option<(String, u16)> {
    let [name, port, ..] = fields.as_sequence()? else { return None };
    let name: Option<String> = from_redis_value_ref(name).ok()?;
    Some((name.unwrap_or_default(), from_redis_value_ref(port).ok()?))
}

fn layout_error(node: &Node) -> Error {
    Error::new(ErrorKind::Server, format!("{} named a node without an address", node.address()))
        .with_hint("check `cluster-announce-hostname` and `cluster-preferred-endpoint-type`")
}
