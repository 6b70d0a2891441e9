//! An engine wrapper that counts requests and injects faults.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use althing::engine::{
    Claim, Engine, Entries, Guarantees, Lease, Member, QueuePosition, Resource, WaitQueues, Write,
    Written,
};
use althing::{Entry, Error, ErrorKind, Token};
use async_trait::async_trait;

/// Wraps an engine, counts the requests to it, and injects rare faults.
#[derive(Debug)]
pub(crate) struct Between {
    engine: Arc<dyn Engine>,
    questions: AtomicUsize,
    renewals: AtomicUsize,
    farewells: AtomicUsize,
    mischief: Mutex<Option<Mischief>>,
    /// A claim whose `enter` request is delivered again after the claim has left.
    late: Mutex<Option<Claim>>,
    /// A claim whose `leave` request is delivered again after the next claim has entered.
    late_farewell: Mutex<Option<Claim>>,
}

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mischief {
    /// The server rejects this number of `leave` requests.
    RefuseToLeave(u32),
    /// An `enter` response is lost, and the request is delivered again after the claim has left.
    EnterLate,
    /// A `leave` request times out, and is delivered after the next claim has entered.
    LeaveLate,
}

impl Between {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Arc<Self> {
        let [questions, renewals, farewells] = [0; 3].map(AtomicUsize::new);
        let (mischief, late, late_farewell) = Default::default();
        Arc::new(Self { engine, questions, renewals, farewells, mischief, late, late_farewell })
    }

    /// Injects this fault at the next matching request.
    pub(crate) fn plan(&self, mischief: Mischief) {
        *self.mischief.lock().expect("no panic") = Some(mischief);
    }

    fn does(&self, mischief: Mischief) -> bool {
        self.mischief.lock().expect("no panic").take_if(|planned| *planned == mischief).is_some()
    }

    fn refuses_to_leave(&self) -> bool {
        let mut planned = self.mischief.lock().expect("no panic");
        let Some(Mischief::RefuseToLeave(times)) = &mut *planned else { return false };
        let refuses = *times > 0;
        *times = times.saturating_sub(1);
        refuses
    }

    /// Returns the number of lease renewals.
    pub(crate) fn renewals(&self) -> usize {
        self.renewals.load(Ordering::SeqCst)
    }

    /// Returns the number of `leave` requests, including failed ones.
    pub(crate) fn farewells(&self) -> usize {
        self.farewells.load(Ordering::SeqCst)
    }

    /// Returns the number of requests that read a wait queue: `enter`, `look` and `places`.
    pub(crate) fn questions(&self) -> usize {
        self.questions.load(Ordering::SeqCst)
    }

    fn ask(&self) -> &dyn Engine {
        self.questions.fetch_add(1, Ordering::SeqCst);
        &*self.engine
    }
}

impl Engine for Between {
    fn guarantees(&self) -> &Guarantees {
        self.engine.guarantees()
    }
}

#[async_trait]
impl WaitQueues for Between {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.engine.grant(ttl).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let renewed = self.engine.renew(lease).await;
        self.renewals.fetch_add(1, Ordering::SeqCst);
        renewed
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.engine.revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let standing = self.ask().enter(claim).await?;
        if self.does(Mischief::EnterLate) {
            *self.late.lock().expect("no panic") = Some(claim.clone());
            return Err(Error::new(ErrorKind::Unknown, "the response was lost"));
        }
        let late = self.late_farewell.lock().expect("no panic").take();
        if let Some(late) = late {
            self.engine.leave(&late).await?;
        }
        Ok(standing)
    }

    async fn look(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        self.ask().look(claim).await
    }

    async fn gone(&self, line: &Resource, places: &[Token]) -> Result<(), Error> {
        self.engine.gone(line, places).await
    }

    fn ends_with_connection(&self, line: &Resource) -> bool {
        self.engine.ends_with_connection(line)
    }

    fn is_gone(&self, claim: &Claim) -> bool {
        self.engine.is_gone(claim)
    }

    fn remembers_names(&self) -> bool {
        self.engine.remembers_names()
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.farewells.fetch_add(1, Ordering::SeqCst);
        if self.refuses_to_leave() {
            return Err(Error::new(ErrorKind::Server, "the server rejects writes"));
        }
        if self.does(Mischief::LeaveLate) {
            *self.late_farewell.lock().expect("no panic") = Some(claim.clone());
            return Err(Error::new(ErrorKind::Unknown, "the response was lost"));
        }
        let has_left = self.engine.leave(claim).await?;
        let late = self.late.lock().expect("no panic").take_if(|late| late.id == claim.id);
        if let Some(late) = late {
            self.engine.enter(&late).await?;
        }
        Ok(has_left)
    }

    async fn say(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        self.engine.say(claim, payload).await
    }

    async fn places(&self, line: &Resource) -> Result<Vec<Member>, Error> {
        self.ask().places(line).await
    }

    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error> {
        self.engine.changed(line, known).await
    }

    async fn lines(&self) -> Result<Vec<Resource>, Error> {
        self.engine.lines().await
    }
}

#[async_trait]
impl Entries for Between {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.engine.read(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.engine.list(prefix).await
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        self.engine.write(write).await
    }

    async fn altered(&self, prefix: &str, known: &[Entry]) -> Result<(), Error> {
        self.engine.altered(prefix, known).await
    }
}
