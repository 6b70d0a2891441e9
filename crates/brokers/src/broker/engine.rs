//! Presents a broker's queues as an engine that refuses everything else.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{
    Claim, Durability, Engine, Entries, Entry, Guarantees, Kind, Lease, Member, QueuePosition,
    Reach, Resource, Token, WaitQueues, Write, Written,
};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

const REASON: &str = "a message broker has only queues";

/// Returns the engine that has these `queues`. The `description` holds no password.
pub(crate) fn engine(description: String, queues: impl MessageQueues) -> Arc<dyn Engine> {
    let guarantees = Guarantees {
        engine: description,
        reach: Reach::Network,
        // A client cannot tell how many replicas the broker keeps.
        durability: Durability::Restart,
        is_fair: false,
        wakes: queues.guarantees().wakes,
        lease: queues.guarantees().lease,
        has_expiring_entries: false,
        ends_with_connection: false,
        refused: Kind::ALL.iter().map(|kind| (*kind, REASON)).collect(),
        weaknesses: Vec::new(),
    };
    Arc::new(Broker { guarantees, queues: Arc::new(queues) })
}

#[derive(Debug)]
struct Broker {
    guarantees: Guarantees,
    queues: Arc<dyn MessageQueues>,
}

impl Broker {
    fn refuse<T>(&self, what: &str) -> Result<T, Error> {
        let message = format!("{} does not support {what}: {REASON}", self.guarantees.engine);
        Err(Error::new(ErrorKind::Unsupported, message)
            .with_hint("use a database, Redis, ZooKeeper or etcd"))
    }
}

impl Engine for Broker {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        Box::pin(std::future::ready(Ok(self.queues.clone())))
    }
}

#[async_trait]
#[prove_send_once]
impl WaitQueues for Broker {
    async fn grant(&self, _: Duration) -> Result<Lease, Error> {
        self.refuse("locks")
    }

    async fn renew(&self, _: &Lease) -> Result<bool, Error> {
        self.refuse("locks")
    }

    async fn revoke(&self, _: &Lease) -> Result<(), Error> {
        self.refuse("locks")
    }

    async fn enter(&self, _: &Claim) -> Result<Option<QueuePosition>, Error> {
        self.refuse("locks")
    }

    fn position<'a>(&'a self, _: &'a Claim) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move { self.refuse("locks") })
    }

    fn wait_removed<'a>(
        &'a self,
        _: &'a Resource,
        _: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.refuse("locks") })
    }

    async fn leave(&self, _: &Claim) -> Result<bool, Error> {
        self.refuse("locks")
    }

    fn set_payload<'a>(&'a self, _: &'a Claim, _: &'a [u8]) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { self.refuse("locks") })
    }

    fn members<'a>(&'a self, _: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { self.refuse("locks") })
    }

    async fn changed(&self, _: &Resource, _: &[Member]) -> Result<(), Error> {
        self.refuse("locks")
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move { self.refuse("locks") })
    }
}

#[async_trait]
#[prove_send_once]
impl Entries for Broker {
    async fn read(&self, _: &str) -> Result<Option<Entry>, Error> {
        self.refuse("keys")
    }

    async fn list(&self, _: &str) -> Result<Vec<Entry>, Error> {
        self.refuse("keys")
    }

    async fn write(&self, _: &Write) -> Result<Written, Error> {
        self.refuse("keys")
    }

    fn wait_changed<'a>(&'a self, _: &'a str, _: &'a [Entry]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.refuse("keys") })
    }
}
