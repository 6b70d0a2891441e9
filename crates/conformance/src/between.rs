use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use althing::engine::{
    Claim, Engine, Entries, Guarantees, Lease, Member, QueuePosition, Resource, WaitQueues, Write,
    Written,
};
use althing::{Entry, Error, ErrorKind, Token};
use async_trait::async_trait;

/// Stands between the crate and an engine: it counts how often that is asked how things stand, and
/// can do what happens seldom.
#[derive(Debug)]
pub(crate) struct Between {
    engine: Arc<dyn Engine>,
    questions: AtomicUsize,
    renewals: AtomicUsize,
    farewells: AtomicUsize,
    mischief: Mutex<Option<Mischief>>,
    /// A claim that arrives once more, after it has left.
    late: Mutex<Option<Claim>>,
    /// A claim that is given up once more, after another one was made.
    late_farewell: Mutex<Option<Claim>>,
}

/// What happens once, or so many times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mischief {
    /// The server refuses to take a place back, so many times.
    RefuseToLeave(u32),
    /// A request for a place goes unanswered, and arrives again when its owner has left.
    EnterLate,
    /// A place is given up without an answer, and once more when the next claim has one.
    LeaveLate,
}

impl Between {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Arc<Self> {
        let [questions, renewals, farewells] = [0; 3].map(AtomicUsize::new);
        let (mischief, late, late_farewell) = Default::default();
        Arc::new(Self { engine, questions, renewals, farewells, mischief, late, late_farewell })
    }

    /// From now on this happens, once.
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

    /// How often a lease was renewed.
    pub(crate) fn renewals(&self) -> usize {
        self.renewals.load(Ordering::SeqCst)
    }

    /// How often a place was given up, or was to be.
    pub(crate) fn farewells(&self) -> usize {
        self.farewells.load(Ordering::SeqCst)
    }

    /// How often somebody asked where a claim stands, or who is in a line.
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
            return Err(Error::new(ErrorKind::Unknown, "the answer was lost"));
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
            return Err(Error::new(ErrorKind::Server, "the server takes no writes at present"));
        }
        if self.does(Mischief::LeaveLate) {
            *self.late_farewell.lock().expect("no panic") = Some(claim.clone());
            return Err(Error::new(ErrorKind::Unknown, "the answer was lost"));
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
