//! Wait queues on ZooKeeper. Each member is an ephemeral node of its lease's session.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use althing_engine_api::engine::{
    Access, Claim, Kind, Lease, Member, QueuePosition, Resource, Token, WaitQueues,
};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::future::{FutureExt as _, join, select_all, try_join_all};
use tokio::time::{Instant, timeout};
use zookeeper_client::{Client, CreateMode, Error as ZkError, OneshotWatcher, Stat};

use super::ZooKeeper;
use super::ensemble::{REQUEST_TIMEOUT, to_error, with_bounded_concurrency, with_timeout};
use super::leases::{ClaimState, SessionHandle};
use super::nodes::{MemberNode, decode};

/// Maximum wait for a watch event. The waiter then checks again, in case an event was lost.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[async_trait]
#[prove_send_once]
impl WaitQueues for ZooKeeper {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.leases.grant(&self.ensemble, ttl).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.leases.renew(lease).await
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        let Some(paths) = self.leases.ephemeral_nodes(lease).await? else { return Ok(None) };
        Ok(Some(paths.iter().filter_map(|path| self.paths.claim_at(path, lease)).collect()))
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.leases.revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let handle = self.leases.session_of(&claim.lease)?;
        // If an earlier create request had no response, find its node instead of creating another.
        if handle.claim_state(claim).is_some()
            && let Some(position) = self.position(claim).await?
        {
            return self.leave_if_refused(claim, position).await;
        }
        let resource = self.paths.resource(&claim.line);
        if !claim.waits {
            let nodes =
                with_timeout(list_nodes(&handle.client, &resource)).await.map_err(to_error)?;
            let before = nodes.iter().rev().map(|node| node.is_shared);
            if !is_admitted(claim.access, blocker_indexes(claim.access, before).len()) {
                return Ok(None);
            }
        }
        handle.set_claim_state(claim, ClaimState::default());
        let (own, nodes) = with_timeout(self.create_node_and_list(&handle, claim, &resource))
            .await
            .map_err(to_error)?;
        handle.set_claim_state(
            claim,
            ClaimState { node: Some(own.clone()), delete_may_have_run: false },
        );
        let position = self.position_among_nodes(&handle.client, claim, own, nodes).await?;
        let position = position.ok_or_else(|| {
            Error::new(ErrorKind::Lost, "the claim was removed right after its creation")
        })?;
        self.leave_if_refused(claim, position).await
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move { default_if_lost(self.read_position(claim).await) })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        members: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if members.is_empty() {
                return Ok(());
            }
            let dir = self.paths.resource(resource);
            let known = members.iter().map(|token| self.names.get(*token)).collect();
            let names: Vec<String> = match known {
                Some(names) => names,
                None => {
                    // Collect the names here, because the cache may evict them again.
                    let mut seen = BTreeMap::new();
                    for (node, stat, _) in self.read_members(&dir).await? {
                        self.names.insert(token(&stat)?, &node.name);
                        seen.insert(token(&stat)?, node.name);
                    }
                    let found = members.iter().map(|token| seen.remove(token)).collect();
                    let Some(names) = found else { return Ok(()) };
                    names
                }
            };
            let watch = |client: Client| {
                let paths: Vec<String> = names.iter().map(|name| format!("{dir}/{name}")).collect();
                async move {
                    // Sync first: a lagging server would report a new node as missing.
                    let synced = client.sync("/");
                    let watches = paths.iter().map(|path| client.get_and_watch_data(path));
                    let (synced, watches) = join(synced, try_join_all(watches)).await;
                    synced?;
                    Ok(watches?.into_iter().map(|(_, _, watcher)| watcher).collect::<Vec<_>>())
                }
            };
            match self.ensemble.read(watch).await {
                Ok(watchers) => wait_for_any(watchers).await,
                Err(ZkError::NoNode) => {}
                Err(zk_error) => return Err(to_error(zk_error)),
            }
            Ok(())
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        default_if_lost(self.delete_node(claim).await)
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { default_if_lost(self.write_payload(claim, payload).await) })
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move {
            let members = self.read_members(&self.paths.resource(resource)).await?.into_iter();
            let member = |(node, stat, payload): (MemberNode, Stat, Vec<u8>)| {
                let joined =
                    std::time::UNIX_EPOCH + Duration::from_millis(stat.ctime.unsigned_abs());
                let age = Some(joined.elapsed().unwrap_or_default());
                Ok(Member { token: token(&stat)?, is_shared: node.is_shared, payload, age })
            };
            members.map(member).collect()
        })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        let dir = self.paths.resource(resource);
        let watch = |client: Client| {
            let dir = dir.clone();
            async move {
                let data = client.get_and_watch_data(&dir);
                let children = client.list_and_watch_children(&dir);
                match join(data, children).await {
                    (Ok((.., data)), Ok((_, children))) => Ok(vec![data, children]),
                    (Err(ZkError::NoNode), _) | (_, Err(ZkError::NoNode)) => {
                        let (stat, created) = client.check_and_watch_stat(&dir).await?;
                        // If the node was just created, this watch does not cover its children.
                        Ok(if stat.is_none() { vec![created] } else { Vec::new() })
                    }
                    (Err(zk_error), _) | (_, Err(zk_error)) => Err(zk_error),
                }
            }
        };
        // The watches are set before the read, so no later change is missed.
        let watchers = self.ensemble.read(watch).await.map_err(to_error)?;
        if !watchers.is_empty() && Member::are_as_known(&self.members(resource).await?, known) {
            wait_for_any(watchers).await;
        }
        Ok(())
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move {
            let mut resources = Vec::new();
            for kind in Kind::ALL {
                let dir = self.paths.kind_parent(kind);
                let read = |client: Client| {
                    let dir = dir.clone();
                    async move {
                        let (synced, names) =
                            join(client.sync("/"), client.list_children(&dir)).await;
                        synced?;
                        let names = names.or_else(empty_if_missing)?;
                        let stats =
                            names.iter().map(|name| client.check_stat(&format!("{dir}/{name}")));
                        let stats = try_join_all(stats).await?;
                        Ok(names.into_iter().zip(stats).collect::<Vec<_>>())
                    }
                };
                for (name, stat) in self.ensemble.read(read).await.map_err(to_error)? {
                    let has_members = stat.is_some_and(|stat| stat.num_children > 0);
                    let name = decode(&name).filter(|_| has_members);
                    resources.extend(name.and_then(|name| Resource::new(kind, &name).ok()));
                }
            }
            resources.sort();
            Ok(resources)
        })
    }
}

impl ZooKeeper {
    /// Returns the position. If the claim is blocked and does not wait, removes it and returns
    /// `None`.
    async fn leave_if_refused(
        &self,
        claim: &Claim,
        position: QueuePosition,
    ) -> Result<Option<QueuePosition>, Error> {
        if !claim.waits && !position.is_admitted(claim.access) {
            self.leave(claim).await?;
            return Ok(None);
        }
        Ok(Some(position))
    }

    async fn read_position(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let Ok(handle) = self.leases.session_of(&claim.lease) else { return Ok(None) };
        let Some(claim_state) = handle.claim_state(claim) else { return Ok(None) };
        let resource = self.paths.resource(&claim.line);
        let nodes = with_timeout(list_nodes(&handle.client, &resource)).await.map_err(to_error)?;
        let own = match claim_state.node {
            Some(own) => own,
            None => match self.recover_own_node(&handle.client, &handle, claim, &nodes).await? {
                Some(own) => own,
                None => return Ok(None),
            },
        };
        self.position_among_nodes(&handle.client, claim, own, nodes).await
    }

    async fn delete_node(&self, claim: &Claim) -> Result<bool, Error> {
        let Ok(handle) = self.leases.session_of(&claim.lease) else { return Ok(false) };
        // Searches even for an unknown claim, because a restore can bring back a deleted node.
        let claim_state = handle.claim_state(claim).unwrap_or_default();
        let resource = self.paths.resource(&claim.line);
        // If the lease's runtime has shut down, its session and nodes still exist on the server.
        // The shared session then deletes the node.
        let client = match handle.runtime_probe.is_shut_down() {
            true => self
                .ensemble
                .shared_session(Instant::now() + REQUEST_TIMEOUT)
                .await
                .map_err(to_error)?,
            false => Client::clone(&handle.client),
        };
        let own = match &claim_state.node {
            Some(own) => Some(own.clone()),
            None => {
                let nodes = with_timeout(list_nodes(&client, &resource)).await.map_err(to_error)?;
                self.recover_own_node(&client, &handle, claim, &nodes).await?
            }
        };
        let Some((node, _)) = &own else {
            handle.remove_claim_state(claim);
            return Ok(claim_state.delete_may_have_run);
        };
        let path = format!("{resource}/{}", node.name);
        let was_there = match with_timeout(client.delete(&path, None)).await {
            Ok(()) => true,
            Err(ZkError::NoNode) => claim_state.delete_may_have_run,
            Err(zk_error) => {
                handle.set_claim_state(claim, ClaimState { node: own, delete_may_have_run: true });
                // `ClientClosed` does not mean that the lease is lost: after a runtime shutdown,
                // the session and the node still exist.
                let is_closed = zk_error == ZkError::ClientClosed;
                return Err(to_error(if is_closed { ZkError::ConnectionLoss } else { zk_error }));
            }
        };
        handle.remove_claim_state(claim);
        Ok(was_there)
    }

    /// Sets the claim's payload. Also writes the queue's parent node, to wake its watchers.
    async fn write_payload(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        let Ok(handle) = self.leases.session_of(&claim.lease) else { return Ok(false) };
        let Some((node, _)) = handle.claim_state(claim).and_then(|claim_state| claim_state.node)
        else {
            return Ok(false);
        };
        let resource = self.paths.resource(&claim.line);
        let written = async {
            let mut writer = handle.client.new_multi_writer();
            writer.add_set_data(&format!("{resource}/{}", node.name), payload, None)?;
            writer.add_set_data(&resource, b"", None)?;
            Ok(writer.commit().await?)
        };
        match with_timeout(written).await {
            Ok(_) => Ok(true),
            Err(ZkError::NoNode) => Ok(false),
            Err(zk_error) => Err(to_error(zk_error)),
        }
    }

    /// Creates the claim's node and lists the queue, with both requests pipelined.
    async fn create_node_and_list(
        &self,
        handle: &SessionHandle,
        claim: &Claim,
        resource: &str,
    ) -> Result<((MemberNode, Token), Vec<MemberNode>), ZkError> {
        let client = &handle.client;
        let name_prefix = MemberNode::name_prefix(claim);
        let path = format!("{resource}/{name_prefix}");
        let ephemeral = self.ensemble.create_options(CreateMode::EphemeralSequential);
        loop {
            let created = client.create(&path, &claim.payload, &ephemeral);
            let (created, nodes) = join(created, list_nodes(client, resource)).await;
            match created {
                // The servers delete empty container nodes.
                Err(ZkError::NoNode) => {
                    client
                        .mkdir(resource, &self.ensemble.create_options(CreateMode::Container))
                        .await?;
                }
                Err(zk_error) => return Err(zk_error),
                Ok((stat, sequence)) => {
                    let read = MemberNode::parse(format!("{name_prefix}{sequence}"))
                        .zip(token_from_czxid(&stat));
                    let own = read.ok_or_else(|| {
                        ZkError::UnexpectedError(
                            "the created node has an unexpected name".to_owned(),
                        )
                    })?;
                    return Ok((own, nodes?));
                }
            }
        }
    }

    /// Finds the node of a claim whose create request had no response. Ignores nodes of other
    /// sessions.
    async fn recover_own_node(
        &self,
        client: &Client,
        handle: &SessionHandle,
        claim: &Claim,
        nodes: &[MemberNode],
    ) -> Result<Option<(MemberNode, Token)>, Error> {
        let Some(node) = nodes.iter().find(|node| node.belongs_to(claim)) else {
            return Ok(None);
        };
        let path = format!("{}/{}", self.paths.resource(&claim.line), node.name);
        let stat = with_timeout(client.check_stat(&path)).await.map_err(to_error)?;
        let is_ours = |stat: &Stat| stat.ephemeral_owner == handle.client.session_id().0;
        let Some(stat) = stat.filter(is_ours) else { return Ok(None) };
        let own = (node.clone(), token(&stat)?);
        handle.set_claim_state(
            claim,
            ClaimState { node: Some(own.clone()), delete_may_have_run: false },
        );
        Ok(Some(own))
    }

    /// Computes a claim's position among these nodes. Returns `None` if its node is missing.
    async fn position_among_nodes(
        &self,
        client: &Client,
        claim: &Claim,
        (own, own_token): (MemberNode, Token),
        mut all: Vec<MemberNode>,
    ) -> Result<Option<QueuePosition>, Error> {
        self.names.insert(own_token, &own.name);
        let resource = self.paths.resource(&claim.line);
        loop {
            if !all.contains(&own) {
                return Ok(None);
            }
            let mut before: Vec<&MemberNode> =
                all.iter().filter(|node| node.distance_behind(&own) < 0).collect();
            before.sort_by_key(|node| -node.distance_behind(&own));
            let ahead = blocker_indexes(claim.access, before.iter().map(|node| node.is_shared));
            let stats = ahead.iter().map(|index| {
                let path = format!("{resource}/{}", before[*index].name);
                async move { client.check_stat(&path).await }
            });
            let stats = with_timeout(try_join_all(stats)).await.map_err(to_error)?;
            let mut tokens = Vec::new();
            for (index, stat) in ahead.iter().zip(&stats) {
                let Some(stat) = stat else { break };
                let token = token(stat)?;
                self.names.insert(token, &before[*index].name);
                tokens.push(token);
            }
            if tokens.len() == ahead.len() {
                return Ok(Some(QueuePosition { token: own_token, ahead: tokens }));
            }
            // A blocker has left meanwhile, and an earlier member may block the claim now.
            all = with_timeout(list_nodes(client, &resource)).await.map_err(to_error)?;
        }
    }

    /// Reads every member's node and payload, in queue order.
    async fn read_members(
        &self,
        resource: &str,
    ) -> Result<Vec<(MemberNode, Stat, Vec<u8>)>, Error> {
        let read = |client: Client| {
            let resource = resource.to_owned();
            async move {
                let nodes = list_nodes(&client, &resource).await?;
                let read = nodes.iter().map(|node| {
                    let path = format!("{resource}/{}", node.name);
                    let client = &client;
                    async move { client.get_data(&path).await }
                });
                let read = with_bounded_concurrency(read).await;
                let mut members = Vec::new();
                for (node, read) in nodes.into_iter().zip(read) {
                    match read {
                        Ok((payload, stat)) => members.push((node, stat, payload)),
                        Err(ZkError::NoNode) => {}
                        Err(zk_error) => return Err(zk_error),
                    }
                }
                members.sort_by_key(|(_, stat, _)| stat.czxid);
                Ok(members)
            }
        };
        self.ensemble.read(read).await.map_err(to_error)
    }
}

/// Maps an ended session to `None` or `false`, because its nodes no longer exist.
fn default_if_lost<T: Default>(response: Result<T, Error>) -> Result<T, Error> {
    match response {
        Err(error) if error.is_lost() => Ok(T::default()),
        response => response,
    }
}

/// Lists the nodes of a queue. Syncs first, in case the connected server lags.
async fn list_nodes(client: &Client, resource: &str) -> Result<Vec<MemberNode>, ZkError> {
    let (synced, names) = join(client.sync("/"), client.list_children(resource)).await;
    synced?;
    let names = names.or_else(empty_if_missing)?;
    Ok(names.into_iter().filter_map(MemberNode::parse).collect())
}

fn empty_if_missing(zk_error: ZkError) -> Result<Vec<String>, ZkError> {
    if zk_error == ZkError::NoNode { Ok(Vec::new()) } else { Err(zk_error) }
}

/// Returns the indexes of the blockers among the earlier members, given whether each is shared.
fn blocker_indexes(access: Access, before: impl Iterator<Item = bool>) -> Vec<usize> {
    let numbered = (1..)
        .zip(before)
        .filter_map(|(number, is_shared)| Token::new(number).map(|number| (number, is_shared)));
    access.ahead(numbered).into_iter().map(|number| number.number() as usize - 1).collect()
}

fn is_admitted(access: Access, ahead: usize) -> bool {
    access.permits().is_none_or(|permits| ahead < permits.get() as usize)
}

/// Waits until one of the watches fires, or for [`WAIT_MAX`].
pub(super) async fn wait_for_any(watchers: Vec<OneshotWatcher>) {
    // A watcher panics instead of reporting an event if its session ended with its runtime.
    let events =
        watchers.into_iter().map(|watcher| AssertUnwindSafe(watcher.changed()).catch_unwind());
    let events = events.map(Box::pin);
    // The caller checks again after an event and after a timeout.
    let _ = timeout(WAIT_MAX, select_all(events)).await;
}

/// Returns a node's fencing token: the zxid of its creation.
fn token(stat: &Stat) -> Result<Token, Error> {
    let message = "ZooKeeper returned a node without a creation zxid";
    token_from_czxid(stat).ok_or_else(|| Error::new(ErrorKind::Server, message))
}

fn token_from_czxid(stat: &Stat) -> Option<Token> {
    u64::try_from(stat.czxid).ok().and_then(Token::new)
}
