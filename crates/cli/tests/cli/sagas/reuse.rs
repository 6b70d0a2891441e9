//! A client forgets a finished saga and reuses its name while the coordinator still handles it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing::engine::{
    Claim, Engine, Entries, Entry, Guarantees, Lease, Member, QueuePosition, Resource, Token,
    WaitQueues, Write, Written,
};
use althing::services::{Coordinator, Saga, Step};
use althing::{Althing, Error, ErrorKind};
use futures_util::future::BoxFuture;

use crate::sagas::Service;

#[tokio::test]
async fn a_new_saga_does_not_inherit_an_answer() {
    reuse_name(Fault::LostWriteResponse).await;
}

#[tokio::test]
async fn a_new_saga_survives_the_late_move_of_the_old_one() {
    reuse_name(Fault::LateMove).await;
}

async fn reuse_name(fault: Fault) {
    let service = Service::start().await;
    let saga = |number: u8| {
        let action = service.url.clone();
        let undo = service.url.clone();
        Saga { steps: vec![Step { action, undo, after: None, body: number.into() }] }
    };
    let inner = Althing::connect(&format!("mem:{fault:?}")).await.expect("it opens");
    let client = Coordinator::new(&inner);
    client.submit("pay", saga(1), None).await.expect("it is valid");
    let engine = Faulty { inner, client, fault, next: saga(2), is_replaced: Default::default() };
    tokio::spawn(Coordinator::new(&Althing::with_engine(Arc::new(engine))).run());
    service.receives("2").await;
}

/// What happens to the write that ends the saga, or that moves it to the archive.
#[derive(Debug, PartialEq)]
enum Fault {
    LostWriteResponse,
    LateMove,
}

/// An engine that replaces the saga at the moment of the fault.
#[derive(Debug)]
struct Faulty {
    inner: Althing,
    client: Coordinator,
    fault: Fault,
    next: Saga,
    is_replaced: AtomicBool,
}

impl Faulty {
    async fn replaces_at(&self, fault: Fault) -> Result<bool, Error> {
        let is_done = self.client.status("pay").await?.is_some_and(|it| it.state == "done");
        if fault != self.fault || !is_done || self.is_replaced.swap(true, Ordering::Relaxed) {
            return Ok(false);
        }
        self.client.forget("pay").await?;
        self.client.submit("pay", self.next.clone(), None).await.map(|()| true)
    }
}

#[tonic::async_trait]
impl Entries for Faulty {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.inner.engine().read(key).await
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        if write.key.contains("archive") {
            self.replaces_at(Fault::LateMove).await?;
        }
        let written = self.inner.engine().write(write).await;
        if self.replaces_at(Fault::LostWriteResponse).await? {
            return Err(Error::new(ErrorKind::Unknown, "the response is lost"));
        }
        written
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.inner.engine().wait_changed(prefix, known).await })
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.inner.engine().list(prefix).await
    }
}

impl Engine for Faulty {
    fn guarantees(&self) -> &Guarantees {
        self.inner.guarantees()
    }
}

#[tonic::async_trait]
impl WaitQueues for Faulty {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.inner.engine().grant(ttl).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.inner.engine().renew(lease).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.inner.engine().revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        self.inner.engine().enter(claim).await
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move { self.inner.engine().position(claim).await })
    }

    fn wait_removed<'a>(
        &'a self,
        line: &'a Resource,
        places: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.inner.engine().wait_removed(line, places).await })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.inner.engine().leave(claim).await
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { self.inner.engine().set_payload(claim, payload).await })
    }

    fn members<'a>(&'a self, line: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { self.inner.engine().members(line).await })
    }

    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error> {
        self.inner.engine().changed(line, known).await
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move { self.inner.engine().resources().await })
    }
}
