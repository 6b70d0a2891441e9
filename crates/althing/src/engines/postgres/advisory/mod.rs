//! The option `mode=advisory`: locks and read-write locks are advisory locks of PostgreSQL's own.
//!
//! They are kept in the server's memory, so that nothing waits for a disk. Each that is held has a
//! session of its own, and so has who waits for one; the server lines them up, and hands over from
//! one to the next. Of those who want the same lock in one process, one at a time waits on the
//! server, and the others [behind it](queue::Queue): a thousand of them take one connection, and
//! processes take turns. Read-write locks are without that, so that readers get in together.
//!
//! A claim tries the lock first, which most find to be free. Only who finds it taken stands in
//! line, and is answered when it has the lock; where that happened of late, it does so at once. The
//! token is drawn when the lock is held, so that tokens grow in that order. Until then the place
//! has a number of its own, which is asked for on another connection where the wait is long.
//!
//! The price: what is held ends with its connection. The server ends a session that it has heard
//! nothing of for the length of the lease, and until then a renewal reaches every one. But a
//! connection that breaks frees the lock at once, and its holder learns of that a moment later than
//! the server. Lines are known by a hash of their names, of 64 bits. A transaction is open while
//! somebody waits, which keeps VACUUM from what has died since. And whoever uses the same names
//! without this option has other locks.
//!
//! Everything else, semaphores, elections, groups, barriers and entries, is kept as without it.

mod hold;
mod holds;
mod key;
mod question;
mod queue;
mod session;
mod waits;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{FutureExt as _, join, join_all, select_all};
use tokio::time::timeout;

use super::StoredFunctions;
use super::driver::Postgres;
use super::listener::POLL_INTERVALS;
use crate::engine::{
    Claim, Durability, Engine, Entries, Entry, Guarantees, Kind, Lease, Member, QueuePosition,
    Resource, Token, WaitQueues, Wakes, Write, Written,
};
use crate::engines::sql::{
    Backoff, ChangeWaiter as _, Database, Pool, REQUEST_TIMEOUT, Row, Server as _, lease_expired,
};
use crate::{Error, ErrorKind, clock};
use hold::{Farewell, Hold};
use holds::{Chances, Holds};
use key::Key;
use question::Question;
use queue::Turn;
use session::{Session, Sessions};

/// The longest lease: the longest time after which the server ends a session.
const LEASE_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// Advisory locks beside the rows of everything else.
#[derive(Debug)]
pub(super) struct Advisory {
    rows: Database<StoredFunctions>,
    pool: Arc<Pool<Postgres>>,
    sessions: Arc<Sessions>,
    holds: Arc<Holds>,
    /// When each lease ends, by our clock, unless it is renewed.
    leases: Mutex<BTreeMap<Arc<str>, Duration>>,
    guarantees: Guarantees,
}

impl Advisory {
    /// Puts advisory locks before the rows.
    ///
    /// # Errors
    /// A pooler hands the server's sessions around.
    pub(super) fn new(rows: StoredFunctions) -> Result<Self, Error> {
        let guarantees = rows.guarantees.clone();
        if guarantees.wakes != Wakes::Told {
            let message = "`mode=advisory` does not work behind a connection pooler";
            let hint = "connect directly to PostgreSQL, or remove `mode=advisory` from the URL";
            return Err(Error::new(ErrorKind::Unsupported, message).hint(hint));
        }
        let lease = (guarantees.lease.0, LEASE_MAX);
        let durability = Durability::Process;
        let guarantees = Guarantees { durability, lease, ends_with_connection: true, ..guarantees };
        let pool = rows.pool.clone();
        let sessions = Arc::new(Sessions::new(pool.clone(), rows.schema.clone()));
        let (holds, leases) = (Arc::default(), Mutex::default());
        Ok(Self { rows: Database(rows), pool, sessions, holds, leases, guarantees })
    }

    fn leases(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Duration>> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_alive(&self, lease: &Lease) -> bool {
        self.leases().get(&lease.id).is_some_and(|end| clock::now() < *end)
    }

    /// Takes the lock if it is free, which most find it to be; and for them this is all.
    async fn take(&self, hold: &Arc<Hold>) -> Result<Option<Token>, Error> {
        let trying = Trying { engine: self, hold };
        let claim = hold.claim();
        let taken = loop {
            let session = self.sessions.take(claim.lease.ttl).await?;
            hold.asks(Some(session.clone()))?;
            match session.try_lock(claim).await {
                Ok(Some(token)) => {
                    hold.hears(Ok(token));
                    break Some(token);
                }
                Ok(None) => {
                    hold.asks(None)?;
                    self.sessions.put_back(session);
                    break None;
                }
                Err(error) if hold.is_withdrawn() || !self.sessions.give_up(&session) => {
                    return Err(error);
                }
                Err(_) => {}
            }
        };
        std::mem::forget(trying);
        Ok(taken)
    }

    /// Waits for the lock, or until it is known in which place that is.
    async fn wait(&self, hold: &Arc<Hold>, turn: Option<Turn>) {
        self.holds.have_told(|| {
            let (pool, holds) = (self.pool.clone(), Arc::downgrade(&self.holds));
            let telling = waits::tell(pool, self.rows.0.schema.clone(), holds);
            tokio::spawn(telling).abort_handle()
        });
        Question::new(hold, turn, &self.sessions).await;
    }

    /// Where a claim stands. Where that cannot be found out it is forgotten: whoever looks again
    /// learns that the place is gone, and takes another one.
    async fn standing(&self, hold: &Arc<Hold>) -> Result<Option<QueuePosition>, Error> {
        hold.standing().await.inspect_err(|_| self.give_up(hold))
    }

    /// Forgets a claim about which the server could not be asked. It may have the lock all the
    /// same, which is freed by this.
    fn give_up(&self, hold: &Arc<Hold>) {
        if hold.gives_up() {
            // In this order, so that it does not ask again in another session.
            self.forget(hold);
            hold.session().iter().for_each(|session| session.close());
        }
    }

    /// Gives the lock back, or waits for it no longer; whether there was anything to give back.
    async fn give_back(&self, hold: &Arc<Hold>) -> Result<bool, Error> {
        let mut farewell = hold.begins_to_leave();
        if let Farewell::Waits = farewell {
            let withdrawn = timeout(REQUEST_TIMEOUT, hold.withdraw(&self.pool)).boxed().await;
            let withdrawn = withdrawn.unwrap_or_else(|_| Err(self.pool.timeout_error()));
            withdrawn.inspect_err(|_| self.give_up(hold))?;
            farewell = hold.begins_to_leave();
        }
        let (session, is_being_cancelled) = match farewell {
            Farewell::Due { session, is_being_cancelled } => (session, is_being_cancelled),
            Farewell::Begun(session) => {
                let _ = timeout(REQUEST_TIMEOUT, hold.left(&session)).boxed().await;
                self.forget(hold);
                return Ok(true);
            }
            Farewell::Waits | Farewell::Done => {
                self.forget(hold);
                return Ok(true);
            }
        };
        let ended = if session.is_closed() {
            Ok(false)
        } else if is_being_cancelled {
            session.close();
            Ok(true)
        } else if session.is_at_home() {
            // Also where waiting has failed: it may have had the lock by then.
            session.free().await.map(|()| true)
        } else {
            self.free_from_afar(&session).boxed().await.map(|()| true)
        };
        self.forget(hold);
        self.sessions.put_back(session);
        ended
    }

    /// Has a session of another runtime give back what it holds. Perhaps nobody drives that one any
    /// more: then there is no answer, and the server has to end the connection.
    async fn free_from_afar(&self, session: &Session) -> Result<(), Error> {
        let freed = timeout(REQUEST_TIMEOUT, session.free()).await;
        let freed = freed.unwrap_or_else(|_| Err(self.pool.timeout_error()));
        if freed.is_err() {
            let ending = format!("SELECT pg_terminate_backend({})", session.process());
            let _ = self.pool.run(ending).await;
        }
        freed
    }

    fn forget(&self, hold: &Arc<Hold>) {
        self.holds.forget(hold);
        hold.has_left();
    }

    /// Every place of a line, those that hold the lock first; but of those whom another process has
    /// wait, the first one alone.
    async fn seen(&self, line: &Resource) -> Result<Vec<Member>, Error> {
        let key = Key::new(self.rows.0.schema.prefix(), line).text();
        let rows = self.rows.0.call("sessions", &[key.into()]).await?;
        let place = |row: &Row| {
            let payload = row.text(2)?.into_bytes();
            Ok(Member { token: row.token(0)?, is_shared: row.flag(1)?, payload, age: None })
        };
        let mut places = rows.iter().map(place).collect::<Result<Vec<_>, Error>>()?;
        places.extend(self.holds.places_here(line));
        Ok(places)
    }
}

/// An attempt to take a lock. Where nobody waits for its end, the claim leaves nothing behind.
struct Trying<'a> {
    engine: &'a Advisory,
    hold: &'a Arc<Hold>,
}

impl Drop for Trying<'_> {
    fn drop(&mut self) {
        self.engine.give_up(self.hold);
    }
}

/// Whether such lines are advisory locks.
fn is_advisory(line: &Resource) -> bool {
    matches!(line.kind(), Kind::Lock | Kind::ReadWriteLock)
}

impl Engine for Advisory {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn breaks(&self) -> u64 {
        self.rows.breaks()
    }
}

#[async_trait]
impl WaitQueues for Advisory {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let sent = clock::now();
        let lease = self.rows.grant(ttl.min(LEASE_MAX)).await?;
        let mut leases = self.leases();
        leases.retain(|_, end| sent < *end);
        leases.insert(lease.id.clone(), sent + lease.ttl);
        Ok(lease)
    }

    /// Greets every session that holds something, too. One that does not answer is closed, and what
    /// it had is lost; the others go on.
    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let sent = clock::now();
        self.sessions.tidy();
        self.holds.tidy();
        let holds = self.holds.on(lease);
        let held = holds.iter().filter(|hold| hold.token().is_some());
        let held: Vec<_> = held.filter_map(|hold| hold.session()).collect();
        let greeted = join_all(held.iter().map(|session| session.greet()));
        let (renewed, _) = join(self.rows.renew(lease), greeted).await;
        if renewed? {
            self.leases().insert(lease.id.clone(), sent + lease.ttl);
            return Ok(true);
        }
        self.leases().remove(&lease.id);
        Ok(false)
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.leases().remove(&lease.id);
        let holds = self.holds.on(lease);
        // What cannot be given back is closed.
        join_all(holds.iter().map(|hold| self.give_back(hold))).await;
        self.rows.revoke(lease).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        if !is_advisory(&claim.line) {
            return self.rows.enter(claim).await;
        }
        let (hold, chances) = self.holds.begin(claim);
        if chances == Chances::Known {
            return self.standing(&hold).await;
        }
        // Only now, so that whoever ends the lease from here on finds the claim.
        if !self.is_alive(&claim.lease) {
            self.forget(&hold);
            return Err(lease_expired());
        }
        let mut turn = None;
        if chances == Chances::Good || !claim.waits {
            // Who finds the lock taken is the first of those who wait for it.
            turn = hold.queue().try_turn();
            // In a box, so that whoever has to wait at once has less to carry around.
            if let Some(token) = self.take(&hold).boxed().await? {
                return Ok(Some(QueuePosition { token, ahead: Vec::new() }));
            }
            if !claim.waits {
                self.forget(&hold);
                return Ok(None);
            }
            self.holds.note_taken(&claim.line);
        }
        self.wait(&hold, turn).await;
        self.standing(&hold).await
    }

    async fn look(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        if !is_advisory(&claim.line) {
            return self.rows.look(claim).await;
        }
        let hold = self.holds.of(claim).filter(|hold| !hold.is_lost());
        let Some(hold) = hold.filter(|_| self.is_alive(&claim.lease)) else { return Ok(None) };
        self.standing(&hold).await
    }

    async fn gone(&self, line: &Resource, places: &[Token]) -> Result<(), Error> {
        if !is_advisory(line) {
            return self.rows.gone(line, places).await;
        }
        let own = places.iter().map(|place| Some((self.holds.at(line, *place)?, *place)));
        let own: Option<Vec<_>> = own.collect();
        match own {
            Some(own) if own.is_empty() => {}
            Some(own) => {
                let gone = own.iter().map(|(hold, place)| Box::pin(hold.gone(*place)));
                select_all(gone).await;
            }
            None => {
                let mut pause = Backoff::new(POLL_INTERVALS.0, POLL_INTERVALS.1);
                loop {
                    let seen = self.seen(line).await?;
                    if !places.iter().all(|place| seen.iter().any(|it| it.token == *place)) {
                        break;
                    }
                    pause.next(Duration::MAX).await;
                }
            }
        }
        Ok(())
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        if !is_advisory(&claim.line) {
            return self.rows.leave(claim).await;
        }
        match self.holds.of(claim) {
            Some(hold) => self.give_back(&hold).await,
            None => Ok(false),
        }
    }

    fn ends_with_connection(&self, line: &Resource) -> bool {
        is_advisory(line)
    }

    fn is_gone(&self, claim: &Claim) -> bool {
        is_advisory(&claim.line) && self.holds.of(claim).is_none_or(|hold| hold.is_lost())
    }

    async fn say(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        if !is_advisory(&claim.line) {
            return self.rows.say(claim, payload).await;
        }
        let session = self.holds.of(claim).and_then(|hold| hold.session());
        let Some(session) = session.filter(|session| !session.is_closed()) else {
            return Ok(false);
        };
        match session.say(payload) {
            Some(saying) => saying.await.map(|()| true),
            None => Ok(true),
        }
    }

    async fn places(&self, line: &Resource) -> Result<Vec<Member>, Error> {
        if is_advisory(line) { self.seen(line).await } else { self.rows.places(line).await }
    }

    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error> {
        if !is_advisory(line) {
            return self.rows.changed(line, known).await;
        }
        let mut pause = Backoff::new(POLL_INTERVALS.0, POLL_INTERVALS.1);
        while Member::are_as_known(&self.seen(line).await?, known) {
            pause.next(Duration::MAX).await;
        }
        Ok(())
    }

    async fn lines(&self) -> Result<Vec<Resource>, Error> {
        let message = "cannot list advisory locks: PostgreSQL stores only a hash of each name";
        let hint = "query a lock by its name, or remove `mode=advisory` from the URL";
        Err(Error::new(ErrorKind::Unsupported, message).hint(hint))
    }
}

#[async_trait]
impl Entries for Advisory {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.rows.read(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.rows.list(prefix).await
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        self.rows.write(write).await
    }

    async fn altered(&self, prefix: &str, known: &[Entry]) -> Result<(), Error> {
        self.rows.altered(prefix, known).await
    }
}
