//! The engine as one process sees it: the engine `mem:` behind a [`Connection`].

use std::sync::Arc;
use std::time::Duration;

use althing::engine::{
    Claim, Engine, Entries, Entry, Guarantees, Lease, ListedKey, Member, Page, QueuePosition,
    Resource, Token, WaitQueues, Write, Written,
};
use althing::queue::engine::{
    AttemptRecord, ClaimOptions, Claimed, ConsumerSettings, Control, Counts, Found, GroupName,
    Listing, Message, MessageQueues, Outcome, Peeked, Purge, QueueGuarantees, Receipt, Record,
    Stage, Status, Subscription,
};
use althing::{Althing, Error};
use async_trait::async_trait;
use futures_util::future::BoxFuture;

use crate::network::{self, Connection, Request};
use crate::{ledger, world};

pub(crate) fn connect(process: &str) -> Althing {
    connect_through(Connection::new(process))
}

pub(crate) fn connect_through(connection: Connection) -> Althing {
    let connection = Arc::new(connection);
    Althing::with_engine(Arc::new(Remote { server: world::engine().engine().clone(), connection }))
}

#[derive(Debug)]
struct Remote<Server: ?Sized> {
    server: Arc<Server>,
    connection: Arc<Connection>,
}

impl<Server: ?Sized> Remote<Server> {
    fn beside<Other: ?Sized>(&self, server: Arc<Other>) -> Arc<Remote<Other>> {
        Arc::new(Remote { server, connection: self.connection.clone() })
    }
}

/// Sends a call through the connection, with copies of its arguments. `&` marks one that the engine
/// borrows, and `=` one that it takes.
macro_rules! send {
    ($remote:ident.$method:ident($($mark:tt $argument:ident),*) $(if $needs_room:expr)?) => {{
        let needs_room = false $(|| $needs_room)?;
        let server = $remote.server.clone();
        $(let $argument = $argument.to_owned();)*

        let execute = Box::new(move || -> BoxFuture<'static, _> {
            let server = server.clone();
            $(let $argument = $argument.to_owned();)*
            Box::pin(async move { server.$method($(send!($mark $argument)),*).await })
        });
        $remote.connection.send(Request { name: stringify!($method), needs_room, execute })
    }};
    (& $argument:ident) => { &$argument };
    (= $argument:ident) => { $argument };
}

impl Engine for Remote<dyn Engine> {
    fn guarantees(&self) -> &Guarantees {
        self.server.guarantees()
    }

    fn breaks(&self) -> u64 {
        network::failovers()
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        Box::pin(async { Ok(self.beside(send!(self.queues()).await?) as _) })
    }
}

#[async_trait]
impl WaitQueues for Remote<dyn Engine> {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        send!(self.grant(=ttl) if true).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        send!(self.renew(&lease)).await
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        send!(self.claims_of_lease(&lease)).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        send!(self.revoke(&lease)).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        send!(self.enter(&claim) if true).await
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move { send!(self.position(&claim)).await })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        members: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.connection.wait("wait_removed", self.server.wait_removed(resource, members)).await
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        send!(self.leave(&claim)).await
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { send!(self.set_payload(&claim, &payload) if true).await })
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { send!(self.members(&resource)).await })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        self.connection.wait("changed", self.server.changed(resource, known)).await
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move { send!(self.resources()).await })
    }
}

#[async_trait]
impl Entries for Remote<dyn Engine> {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        send!(self.read(&key)).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        send!(self.list(&prefix)).await
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        send!(self.list_keys(&page)).await
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        send!(self.write(&write) if write.value.is_some()).await
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.connection.wait("wait_changed", self.server.wait_changed(prefix, known)).await
        })
    }
}

#[async_trait]
impl MessageQueues for Remote<dyn MessageQueues> {
    fn guarantees(&self) -> &QueueGuarantees {
        self.server.guarantees()
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        send!(self.create_group(&group)).await
    }

    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        send!(self.delete_group(&group)).await
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        send!(self.groups()).await
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        send!(self.send(&queue, &messages) if true).await
    }

    async fn purge_replaced(&self, queue: &str, sent: &[&Message]) -> Result<u64, Error> {
        let sent = Vec::from_iter(sent.iter().copied().cloned());
        let remote = self.beside(Arc::new(ledger::Queues(self.server.clone())));
        send!(remote.purge_replaced(&queue, &sent)).await
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        let subscription = send!(self.subscribe(&group, &settings)).await?;
        Ok(self.beside(Arc::new(ledger::Consumer::new(group, subscription))))
    }

    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        send!(self.counts(&group)).await
    }

    async fn list(
        &self,
        group: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        send!(self.list(&group, =listing, =after, =limit)).await
    }

    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let id = id.map(str::to_owned);
        let remote = self.beside(Arc::new(ledger::Queues(self.server.clone())));
        send!(remote.replay(&group, &id)).await
    }

    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        send!(self.purge(&group, =what)).await
    }

    async fn peek(
        &self,
        group: &GroupName,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let after = after.map(str::to_owned);
        let remote = self.beside(Arc::new(ledger::Queues(self.server.clone())));
        send!(remote.peek(&group, =stage, &after, =limit)).await
    }

    async fn is_unfinished(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        send!(self.is_unfinished(&group, &id)).await
    }

    async fn retries(&self, group: &GroupName, limit: usize) -> Result<Vec<Peeked>, Error> {
        send!(self.retries(&group, =limit)).await
    }

    async fn find(&self, group: &GroupName, id: &str) -> Result<Option<Found>, Error> {
        send!(self.find(&group, &id)).await
    }

    async fn hasten(&self, group: &GroupName, delayed: &[Peeked]) -> Result<u64, Error> {
        send!(self.hasten(&group, &delayed)).await
    }

    async fn cancel(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        send!(self.cancel(&group, &id)).await
    }

    async fn discard(&self, group: &GroupName, dead: &[Peeked]) -> Result<u64, Error> {
        let remote = self.beside(Arc::new(ledger::Queues(self.server.clone())));
        send!(remote.discard(&group, &dead)).await
    }

    async fn control(&self, group: &GroupName) -> Result<Option<Control>, Error> {
        send!(self.control(&group)).await
    }

    async fn status(&self, group: &GroupName) -> Result<Option<Status>, Error> {
        send!(self.status(&group)).await
    }

    async fn pause_for(&self, group: &GroupName, time: Duration) -> Result<bool, Error> {
        send!(self.pause_for(&group, =time)).await
    }

    async fn set_paused(&self, group: &GroupName, is_paused: bool) -> Result<bool, Error> {
        send!(self.set_paused(&group, =is_paused)).await
    }
}

#[async_trait]
impl Subscription for Remote<ledger::Consumer> {
    async fn claim(&self, _: usize, _: Duration) -> Result<Vec<Claimed>, Error> {
        unreachable!("the library calls `claim_with`")
    }

    async fn claim_with(
        &self,
        limit: usize,
        wait: Duration,
        options: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        send!(self.claim(=limit, =wait, =options)).await
    }

    fn idle(&self, options: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
        self.server.subscription.idle(options)
    }

    fn next_turn(&self) -> Option<Duration> {
        self.server.subscription.next_turn()
    }

    async fn expire(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        send!(self.expire(&receipts)).await
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let remote = self.beside(self.server.subscription.clone());
        send!(remote.renew(&receipts)).await
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        send!(self.settle(&outcomes, =is_counted)).await
    }

    async fn record_attempts(&self, records: &[(Receipt, AttemptRecord)]) -> Result<(), Error> {
        let remote = self.beside(self.server.subscription.clone());
        send!(remote.record_attempts(&records)).await
    }
}
