//! Wait queues on ZooKeeper. Each member is an ephemeral node of its lease's session.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{FutureExt as _, join, select_all, try_join_all};
use tokio::time::{Instant, timeout};
use zookeeper_client::{Client, CreateMode, Error as Refusal, OneshotWatcher, Stat};

use super::ZooKeeper;
use super::ensemble::{TIMEOUT, in_batches, in_time, judge};
use super::leases::{Held, Tenure};
use super::nodes::{Seat, decode};
use crate::engine::{
    Access, Claim, Kind, Lease, Member, QueuePosition, Resource, Token, WaitQueues,
};
use crate::{Error, ErrorKind};

/// Maximum wait for a watch event. The waiter then checks again, in case an event was lost.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[async_trait]
impl WaitQueues for ZooKeeper {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.leases.grant(&self.ensemble, ttl).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.leases.renew(lease).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.leases.revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let tenure = self.leases.of(&claim.lease)?;
        // If an earlier create request had no response, find its node instead of creating another.
        if tenure.held(claim).is_some()
            && let Some(standing) = self.look(claim).await?
        {
            return self.unless_it_waits(claim, standing).await;
        }
        let line = self.paths.line(&claim.line);
        if !claim.waits {
            let seats = in_time(seats(&tenure.client, &line)).await.map_err(judge)?;
            let before = seats.iter().rev().map(|seat| seat.is_shared);
            if !is_admitted(claim.access, nearest(claim.access, before).len()) {
                return Ok(None);
            }
        }
        tenure.note(claim, Held::default());
        let (own, seats) = in_time(self.take(&tenure, claim, &line)).await.map_err(judge)?;
        tenure.note(claim, Held { node: Some(own.clone()), is_leaving: false });
        let standing = self.standing(&tenure.client, claim, own, seats).await?;
        let standing = standing.ok_or_else(|| {
            Error::new(ErrorKind::Lost, "the claim was removed right after its creation")
        })?;
        self.unless_it_waits(claim, standing).await
    }

    async fn look(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        none_if_lost(self.stand(claim).await)
    }

    async fn gone(&self, line: &Resource, places: &[Token]) -> Result<(), Error> {
        if places.is_empty() {
            return Ok(());
        }
        let dir = self.paths.line(line);
        let known = places.iter().map(|token| self.names.of(*token)).collect();
        let names: Vec<String> = match known {
            Some(names) => names,
            None => {
                // Collect the names here, because the cache may evict them again.
                let mut seen = BTreeMap::new();
                for (seat, stat, _) in self.occupied(&dir).await? {
                    self.names.note(token(&stat)?, &seat.name);
                    seen.insert(token(&stat)?, seat.name);
                }
                let found = places.iter().map(|token| seen.remove(token)).collect();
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
            Ok(watchers) => any(watchers).await,
            Err(Refusal::NoNode) => {}
            Err(refusal) => return Err(judge(refusal)),
        }
        Ok(())
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        none_if_lost(self.vacate(claim).await)
    }

    async fn say(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        none_if_lost(self.speak(claim, payload).await)
    }

    async fn places(&self, line: &Resource) -> Result<Vec<Member>, Error> {
        let places = self.occupied(&self.paths.line(line)).await?.into_iter();
        let place = |(seat, stat, payload): (Seat, Stat, Vec<u8>)| {
            Ok(Member { token: token(&stat)?, is_shared: seat.is_shared, payload, age: None })
        };
        places.map(place).collect()
    }

    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error> {
        let dir = self.paths.line(line);
        let watch = |client: Client| {
            let dir = dir.clone();
            async move {
                let data = client.get_and_watch_data(&dir);
                let children = client.list_and_watch_children(&dir);
                match join(data, children).await {
                    (Ok((.., data)), Ok((_, children))) => Ok(vec![data, children]),
                    (Err(Refusal::NoNode), _) | (_, Err(Refusal::NoNode)) => {
                        let (stat, made) = client.check_and_watch_stat(&dir).await?;
                        // If the node was just created, this watch does not cover its children.
                        Ok(if stat.is_none() { vec![made] } else { Vec::new() })
                    }
                    (Err(refusal), _) | (_, Err(refusal)) => Err(refusal),
                }
            }
        };
        // The watches are set before the read, so no later change is missed.
        let watchers = self.ensemble.read(watch).await.map_err(judge)?;
        if !watchers.is_empty() && Member::are_as_known(&self.places(line).await?, known) {
            any(watchers).await;
        }
        Ok(())
    }

    async fn lines(&self) -> Result<Vec<Resource>, Error> {
        let mut lines = Vec::new();
        for kind in Kind::ALL {
            let dir = self.paths.kind(kind);
            let read = |client: Client| {
                let dir = dir.clone();
                async move {
                    let (synced, names) = join(client.sync("/"), client.list_children(&dir)).await;
                    synced?;
                    let names = names.or_else(none_where_missing)?;
                    let stats =
                        names.iter().map(|name| client.check_stat(&format!("{dir}/{name}")));
                    let stats = try_join_all(stats).await?;
                    Ok(names.into_iter().zip(stats).collect::<Vec<_>>())
                }
            };
            for (name, stat) in self.ensemble.read(read).await.map_err(judge)? {
                let has_places = stat.is_some_and(|stat| stat.num_children > 0);
                let name = decode(&name).filter(|_| has_places);
                lines.extend(name.and_then(|name| Resource::new(kind, &name).ok()));
            }
        }
        lines.sort();
        Ok(lines)
    }
}

impl ZooKeeper {
    /// Returns the position. If the claim is blocked and does not wait, removes it and returns
    /// `None`.
    async fn unless_it_waits(
        &self,
        claim: &Claim,
        standing: QueuePosition,
    ) -> Result<Option<QueuePosition>, Error> {
        if !claim.waits && !standing.is_admitted(claim.access) {
            self.leave(claim).await?;
            return Ok(None);
        }
        Ok(Some(standing))
    }

    async fn stand(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let Ok(tenure) = self.leases.of(&claim.lease) else { return Ok(None) };
        let Some(held) = tenure.held(claim) else { return Ok(None) };
        let line = self.paths.line(&claim.line);
        let seats = in_time(seats(&tenure.client, &line)).await.map_err(judge)?;
        let own = match held.node {
            Some(own) => own,
            None => match self.find(&tenure.client, &tenure, claim, &seats).await? {
                Some(own) => own,
                None => return Ok(None),
            },
        };
        self.standing(&tenure.client, claim, own, seats).await
    }

    async fn vacate(&self, claim: &Claim) -> Result<bool, Error> {
        let Ok(tenure) = self.leases.of(&claim.lease) else { return Ok(false) };
        let Some(held) = tenure.held(claim) else { return Ok(false) };
        let line = self.paths.line(&claim.line);
        // A session outlives the runtime of its client, and another session can delete its nodes.
        let client = match tenure.runtime_probe.is_gone() {
            true => self.ensemble.shared(Instant::now() + TIMEOUT).await.map_err(judge)?,
            false => Client::clone(&tenure.client),
        };
        let own = match &held.node {
            Some(own) => Some(own.clone()),
            None => {
                let seats = in_time(seats(&client, &line)).await.map_err(judge)?;
                self.find(&client, &tenure, claim, &seats).await?
            }
        };
        let Some((seat, _)) = &own else {
            tenure.forget(claim);
            return Ok(held.is_leaving);
        };
        let path = format!("{line}/{}", seat.name);
        let was_there = match in_time(client.delete(&path, None)).await {
            Ok(()) => true,
            Err(Refusal::NoNode) => held.is_leaving,
            Err(refusal) => {
                tenure.note(claim, Held { node: own, is_leaving: true });
                // A client that its runtime has closed leaves the session and the node alive.
                let is_closed = refusal == Refusal::ClientClosed;
                return Err(judge(if is_closed { Refusal::ConnectionLoss } else { refusal }));
            }
        };
        tenure.forget(claim);
        Ok(was_there)
    }

    /// Sets the claim's payload. Also writes the queue's parent node, to wake its watchers.
    async fn speak(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        let Ok(tenure) = self.leases.of(&claim.lease) else { return Ok(false) };
        let Some((seat, _)) = tenure.held(claim).and_then(|held| held.node) else {
            return Ok(false);
        };
        let line = self.paths.line(&claim.line);
        let said = async {
            let mut writer = tenure.client.new_multi_writer();
            writer.add_set_data(&format!("{line}/{}", seat.name), payload, None)?;
            writer.add_set_data(&line, b"", None)?;
            Ok(writer.commit().await?)
        };
        match in_time(said).await {
            Ok(_) => Ok(true),
            Err(Refusal::NoNode) => Ok(false),
            Err(refusal) => Err(judge(refusal)),
        }
    }

    /// Creates the claim's node and lists the queue, with both requests pipelined.
    async fn take(
        &self,
        tenure: &Tenure,
        claim: &Claim,
        line: &str,
    ) -> Result<((Seat, Token), Vec<Seat>), Refusal> {
        let (client, stem) = (&tenure.client, Seat::stem(claim));
        let path = format!("{line}/{stem}");
        let ephemeral = self.ensemble.mode(CreateMode::EphemeralSequential);
        loop {
            let made = client.create(&path, &claim.payload, &ephemeral);
            let (made, seats) = join(made, seats(client, line)).await;
            match made {
                // The servers delete empty container nodes.
                Err(Refusal::NoNode) => {
                    client.mkdir(line, &self.ensemble.mode(CreateMode::Container)).await?;
                }
                Err(refusal) => return Err(refusal),
                Ok((stat, sequence)) => {
                    let read = Seat::read(format!("{stem}{sequence}")).zip(number(&stat));
                    let own = read.ok_or_else(|| {
                        Refusal::UnexpectedError(
                            "the created node has an unexpected name".to_owned(),
                        )
                    })?;
                    return Ok((own, seats?));
                }
            }
        }
    }

    /// Finds the node of a claim whose create request had no response. Ignores nodes of other
    /// sessions.
    async fn find(
        &self,
        client: &Client,
        tenure: &Tenure,
        claim: &Claim,
        seats: &[Seat],
    ) -> Result<Option<(Seat, Token)>, Error> {
        let Some(seat) = seats.iter().find(|seat| seat.is_of(claim)) else { return Ok(None) };
        let path = format!("{}/{}", self.paths.line(&claim.line), seat.name);
        let stat = in_time(client.check_stat(&path)).await.map_err(judge)?;
        let is_ours = |stat: &Stat| stat.ephemeral_owner == tenure.client.session_id().0;
        let Some(stat) = stat.filter(is_ours) else { return Ok(None) };
        let own = (seat.clone(), token(&stat)?);
        tenure.note(claim, Held { node: Some(own.clone()), is_leaving: false });
        Ok(Some(own))
    }

    /// Computes a claim's position among these nodes. Returns `None` if its node is missing.
    async fn standing(
        &self,
        client: &Client,
        claim: &Claim,
        (own, own_token): (Seat, Token),
        mut all: Vec<Seat>,
    ) -> Result<Option<QueuePosition>, Error> {
        self.names.note(own_token, &own.name);
        let line = self.paths.line(&claim.line);
        loop {
            if !all.contains(&own) {
                return Ok(None);
            }
            let mut before: Vec<&Seat> = all.iter().filter(|seat| seat.behind(&own) < 0).collect();
            before.sort_by_key(|seat| -seat.behind(&own));
            let ahead = nearest(claim.access, before.iter().map(|seat| seat.is_shared));
            let stats = ahead.iter().map(|position| {
                let path = format!("{line}/{}", before[*position].name);
                async move { client.check_stat(&path).await }
            });
            let stats = in_time(try_join_all(stats)).await.map_err(judge)?;
            let mut tokens = Vec::new();
            for (position, stat) in ahead.iter().zip(&stats) {
                let Some(stat) = stat else { break };
                let token = token(stat)?;
                self.names.note(token, &before[*position].name);
                tokens.push(token);
            }
            if tokens.len() == ahead.len() {
                return Ok(Some(QueuePosition { token: own_token, ahead: tokens }));
            }
            // A blocker has left meanwhile, and an earlier member may block the claim now.
            all = in_time(seats(client, &line)).await.map_err(judge)?;
        }
    }

    /// Reads every member's node and payload, in queue order.
    async fn occupied(&self, line: &str) -> Result<Vec<(Seat, Stat, Vec<u8>)>, Error> {
        let read = |client: Client| {
            let line = line.to_owned();
            async move {
                let seats = seats(&client, &line).await?;
                let read = seats.iter().map(|seat| {
                    let path = format!("{line}/{}", seat.name);
                    let client = &client;
                    async move { client.get_data(&path).await }
                });
                let read = in_batches(read).await;
                let mut occupied = Vec::new();
                for (seat, read) in seats.into_iter().zip(read) {
                    match read {
                        Ok((payload, stat)) => occupied.push((seat, stat, payload)),
                        Err(Refusal::NoNode) => {}
                        Err(refusal) => return Err(refusal),
                    }
                }
                occupied.sort_by_key(|(_, stat, _)| stat.czxid);
                Ok(occupied)
            }
        };
        self.ensemble.read(read).await.map_err(judge)
    }
}

/// Maps an ended session to `None` or `false`, because its nodes no longer exist.
fn none_if_lost<T: Default>(answer: Result<T, Error>) -> Result<T, Error> {
    match answer {
        Err(error) if error.is_lost() => Ok(T::default()),
        answer => answer,
    }
}

/// Lists the nodes of a queue. Syncs first, in case the connected server lags.
async fn seats(client: &Client, line: &str) -> Result<Vec<Seat>, Refusal> {
    let (synced, names) = join(client.sync("/"), client.list_children(line)).await;
    synced?;
    let names = names.or_else(none_where_missing)?;
    Ok(names.into_iter().filter_map(Seat::read).collect())
}

fn none_where_missing(refusal: Refusal) -> Result<Vec<String>, Refusal> {
    if refusal == Refusal::NoNode { Ok(Vec::new()) } else { Err(refusal) }
}

/// Returns the indexes of the blockers among the earlier members, given whether each is shared.
fn nearest(access: Access, before: impl Iterator<Item = bool>) -> Vec<usize> {
    let numbered = (1..)
        .zip(before)
        .filter_map(|(number, is_shared)| Token::new(number).map(|number| (number, is_shared)));
    access.ahead(numbered).into_iter().map(|number| number.number() as usize - 1).collect()
}

fn is_admitted(access: Access, ahead: usize) -> bool {
    access.permits().is_none_or(|permits| ahead < permits.get() as usize)
}

/// Waits until one of the watches fires, or for [`WAIT_MAX`].
pub(super) async fn any(watchers: Vec<OneshotWatcher>) {
    // A watcher panics instead of reporting an event if its session ended with its runtime.
    let told =
        watchers.into_iter().map(|watcher| AssertUnwindSafe(watcher.changed()).catch_unwind());
    let told = told.map(Box::pin);
    // The caller checks again after an event and after a timeout.
    let _ = timeout(WAIT_MAX, select_all(told)).await;
}

/// Returns a node's fencing token: the zxid of its creation.
fn token(stat: &Stat) -> Result<Token, Error> {
    let message = "ZooKeeper returned a node without a creation zxid";
    number(stat).ok_or_else(|| Error::new(ErrorKind::Server, message))
}

fn number(stat: &Stat) -> Option<Token> {
    u64::try_from(stat.czxid).ok().and_then(Token::new)
}
