//! An engine wrapper that counts requests and injects faults.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use althing::engine::{
    Claim, Engine, Entries, Guarantees, Lease, Member, QueuePosition, Resource, WaitQueues, Write,
    Written,
};
use althing::kv::Entry;
use althing::{Error, ErrorKind, Token};
use async_trait::async_trait;
use futures_util::future::BoxFuture;

/// Wraps an engine, counts the requests to it, and injects rare faults.
#[derive(Debug)]
pub(crate) struct FaultyEngine {
    engine: Arc<dyn Engine>,
    queries: AtomicUsize,
    renewals: AtomicUsize,
    leaves: AtomicUsize,
    fault: Mutex<Option<InjectedFault>>,
    /// A claim whose `enter` request is delivered again after the claim has left.
    delayed_enter: Mutex<Option<Claim>>,
    /// A claim whose `leave` request is delivered again after the next claim has entered.
    delayed_leave: Mutex<Option<Claim>>,
    last_entered: Mutex<Option<Claim>>,
}

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedFault {
    /// The server rejects this number of `leave` requests.
    RejectLeave(u32),
    /// An `enter` response is lost, and the request is delivered again after the claim has left.
    DelayEnter,
    /// A `leave` request times out, and is delivered after the next claim has entered.
    DelayLeave,
}

impl FaultyEngine {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Arc<Self> {
        let [queries, renewals, leaves] = [0; 3].map(AtomicUsize::new);
        Arc::new(Self {
            engine,
            queries,
            renewals,
            leaves,
            fault: Default::default(),
            delayed_enter: Default::default(),
            delayed_leave: Default::default(),
            last_entered: Mutex::default(),
        })
    }

    /// Injects this fault at the next matching request.
    pub(crate) fn inject(&self, fault: InjectedFault) {
        *self.fault.lock().expect("no panic") = Some(fault);
    }

    fn take_fault(&self, fault: InjectedFault) -> bool {
        self.fault.lock().expect("no panic").take_if(|planned| *planned == fault).is_some()
    }

    fn take_leave_rejection(&self) -> bool {
        let mut planned = self.fault.lock().expect("no panic");
        let Some(InjectedFault::RejectLeave(times)) = &mut *planned else { return false };
        let refuses = *times > 0;
        *times = times.saturating_sub(1);
        refuses
    }

    pub(crate) fn last_entered(&self) -> Claim {
        self.last_entered.lock().expect("no panic").clone().expect("a claim has entered")
    }

    /// Returns the number of lease renewals.
    pub(crate) fn renewal_count(&self) -> usize {
        self.renewals.load(Ordering::SeqCst)
    }

    /// Returns the number of `leave` requests, including failed ones.
    pub(crate) fn leave_count(&self) -> usize {
        self.leaves.load(Ordering::SeqCst)
    }

    /// Returns the number of requests that read a wait queue: `enter`, `look` and `places`.
    pub(crate) fn queue_read_count(&self) -> usize {
        self.queries.load(Ordering::SeqCst)
    }

    fn count_queue_read(&self) -> &dyn Engine {
        self.queries.fetch_add(1, Ordering::SeqCst);
        &*self.engine
    }
}

impl Engine for FaultyEngine {
    fn guarantees(&self) -> &Guarantees {
        self.engine.guarantees()
    }
}

#[async_trait]
impl WaitQueues for FaultyEngine {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.engine.grant(ttl).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let renewed = self.engine.renew(lease).await;
        self.renewals.fetch_add(1, Ordering::SeqCst);
        renewed
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        self.engine.claims_of_lease(lease).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.engine.revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let position = self.count_queue_read().enter(claim).await?;
        *self.last_entered.lock().expect("no panic") = Some(claim.clone());
        if self.take_fault(InjectedFault::DelayEnter) {
            *self.delayed_enter.lock().expect("no panic") = Some(claim.clone());
            return Err(Error::new(ErrorKind::Unknown, "the response was lost"));
        }
        let delayed = self.delayed_leave.lock().expect("no panic").take();
        if let Some(delayed) = delayed {
            self.engine.leave(&delayed).await?;
        }
        Ok(position)
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move { self.count_queue_read().position(claim).await })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        places: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.engine.wait_removed(resource, places)
    }

    fn ends_with_connection(&self, resource: &Resource) -> bool {
        self.engine.ends_with_connection(resource)
    }

    fn is_gone(&self, claim: &Claim) -> bool {
        self.engine.is_gone(claim)
    }

    fn remembers_names(&self) -> bool {
        self.engine.remembers_names()
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.leaves.fetch_add(1, Ordering::SeqCst);
        if self.take_leave_rejection() {
            return Err(Error::new(ErrorKind::Server, "the server rejects writes"));
        }
        if self.take_fault(InjectedFault::DelayLeave) {
            *self.delayed_leave.lock().expect("no panic") = Some(claim.clone());
            return Err(Error::new(ErrorKind::Unknown, "the response was lost"));
        }
        let has_left = self.engine.leave(claim).await?;
        let delayed_enter =
            self.delayed_enter.lock().expect("no panic").take_if(|delayed| delayed.id == claim.id);
        if let Some(delayed_enter) = delayed_enter {
            self.engine.enter(&delayed_enter).await?;
        }
        Ok(has_left)
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        self.engine.set_payload(claim, payload)
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { self.count_queue_read().members(resource).await })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        self.engine.changed(resource, known).await
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        self.engine.resources()
    }
}

#[async_trait]
impl Entries for FaultyEngine {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.engine.read(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.engine.list(prefix).await
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        self.engine.write(write).await
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.engine.wait_changed(prefix, known)
    }
}
