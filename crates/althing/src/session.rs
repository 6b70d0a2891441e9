//! A lease that is kept alive in the background. All that a client holds with leases of one length
//! hangs on one session: a thousand locks cost one renewal.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::engine::{Claim, ClaimId, Engine, Lease};
use crate::loose_ends::LooseEnds;
use crate::shutdown::PendingReleases;
use crate::term::Term;
use crate::words::Words;
use crate::{Error, ErrorKind, background, clock, observe};

/// Why something is held no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// The engine says that the lease has ended.
    LeaseEnded,
    /// The place in the line is gone, though its lease is not: somebody has taken it away, or it
    /// has ended with a connection.
    Removed,
    /// Nobody confirmed the lease in time, so that another may hold it soon.
    Unconfirmed,
}

/// The reason, as the end of a sentence.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaseEnded => "its lease expired or was revoked",
            Self::Removed => "its claim was removed from the engine",
            Self::Unconfirmed => "its lease could not be renewed in time",
        })
    }
}

/// How long a lease is, and how much longer others wait for one that was not given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Length {
    pub(crate) lease: Duration,
    pub(crate) delay: Duration,
}

/// A lease, and the task that keeps it.
#[derive(Debug)]
pub(crate) struct Session {
    engine: Arc<dyn Engine>,
    lease: Lease,
    /// How much longer than we believe in it the engine keeps others away.
    delay: Duration,
    state: watch::Sender<State>,
    loose: LooseEnds,
    releases: PendingReleases,
    names: Mutex<Names>,
    /// Whether the engine was told that the lease is over.
    has_ended: AtomicBool,
    keeper: AbortHandle,
    runtime: Handle,
}

/// Names for claims.
#[derive(Debug)]
struct Names {
    last: ClaimId,
    /// Those of claims that have ended, for others to have.
    free: Vec<ClaimId>,
}

/// What is known of a lease.
#[derive(Clone, Copy, Debug)]
struct State {
    term: Term,
    loss: Option<Loss>,
}

impl State {
    fn loss(&self) -> Option<Loss> {
        let is_over = || clock::now() >= self.term.stop_at();
        self.loss.or_else(|| is_over().then_some(Loss::Unconfirmed))
    }
}

impl Session {
    /// Begins a lease and keeps it alive. The engine holds it for the delay longer than we believe
    /// in it, which is what delays the next holder, and only where we do not leave by ourselves.
    pub(crate) async fn open(engine: Arc<dyn Engine>, length: Length) -> Result<Arc<Self>, Error> {
        let sent = clock::now();
        let lease = engine.grant(length.lease.saturating_add(length.delay)).await?;
        let ttl = lease.ttl.saturating_sub(length.delay);
        // With less than that, what is held would be lost sooner than anybody expects.
        let rounded = length.lease / 100;
        if ttl.is_zero() || !length.delay.is_zero() && ttl + rounded < length.lease {
            let longest = lease.ttl;
            revoke(&*engine, &lease, Term::new(sent, lease.ttl)).await;
            let message =
                format!("lease plus delay exceeds the engine's maximum lease of {longest:?}");
            let hint = "use a shorter lease or a shorter delay";
            return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
        }
        let state = watch::Sender::new(State { term: Term::new(sent, ttl), loss: None });
        let runtime = Handle::current();
        let loose = LooseEnds::default();
        let keeping = keep(engine.clone(), lease.clone(), ttl, state.clone(), loose.clone());
        let keeper = runtime.spawn(keeping).abort_handle();
        Ok(Arc::new(Self {
            engine,
            lease,
            delay: length.delay,
            state,
            loose,
            releases: PendingReleases::new(),
            names: Mutex::new(Names { last: ClaimId::random(), free: Vec::new() }),
            has_ended: AtomicBool::new(false),
            keeper,
            runtime,
        }))
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.lease
    }

    pub(crate) fn term(&self) -> Term {
        self.state.borrow().term
    }

    /// Whether it is over, by the clock too: the task that would notice may not have run.
    pub(crate) fn loss(&self) -> Option<Loss> {
        self.state.borrow().loss()
    }

    /// Whether it is time to renew it, for which the task that does so needs its thread.
    pub(crate) fn is_due(&self) -> bool {
        clock::now() >= self.term().renew_at()
    }

    /// Whether it is to end by itself. Its holders have stopped, but what they sent may still be on
    /// its way, which is what the delay is for: nobody else may have it before that.
    pub(crate) fn runs_out(&self) -> bool {
        !self.delay.is_zero() && self.loss() == Some(Loss::Unconfirmed)
    }

    /// Whether nobody renews it any more: it is over, or the runtime that it was opened on is.
    pub(crate) fn is_left_alone(&self) -> bool {
        self.keeper.is_finished()
    }

    /// Waits until it is over.
    ///
    /// Many wait, and one task looks at the clock for all of them, which goes on while the machine
    /// sleeps. The timer here is for where that task has ended with its runtime: it is begun anew
    /// when the lease would have ended without a renewal, and not with each of those.
    pub(crate) async fn lost(&self) -> Loss {
        let mut changes = self.state.subscribe();
        loop {
            // One look at the state decides both: what changes after it is a change to wait for.
            let state = *changes.borrow_and_update();
            if let Some(loss) = state.loss() {
                return loss;
            }
            let rest = state.term.stop_at().saturating_sub(clock::now());
            // The sender is our own, and that nothing was told in time is as good.
            let _ = tokio::time::timeout(rest, changes.changed()).await;
        }
    }

    /// A name for a new claim.
    pub(crate) fn name_claim(&self) -> ClaimId {
        let mut names = self.names();
        names.free.pop().unwrap_or_else(|| {
            names.last = names.last.next();
            names.last
        })
    }

    /// Takes note of a claim that has ended, about which no request can arrive any more.
    pub(crate) fn take_name_of(&self, claim: &Claim) {
        if self.engine.remembers_names() {
            self.names().free.push(claim.id);
        }
    }

    /// From now on it is noted there if the place of a claim turns out to be gone.
    pub(crate) fn note_holder(&self, claim: &Arc<Claim>, is_removed: &Arc<AtomicBool>) {
        if !self.engine.ends_with_connection(&claim.line) {
            self.loose.note_holder(claim, is_removed);
        }
    }

    /// Takes note of a claim that has left its place.
    pub(crate) fn note_departure(&self, claim: &Arc<Claim>) {
        // A name that may be given again says nothing about who had it.
        if !self.engine.remembers_names() && !self.engine.ends_with_connection(&claim.line) {
            self.loose.note_departure(claim);
        }
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on this claim is given up with each renewal: for as long as a request for its place
    /// `may_arrive`, and otherwise until the engine has taken note.
    pub(crate) fn abandon(&self, claim: &Arc<Claim>, may_arrive: bool) {
        self.loose.abandon(claim, may_arrive);
    }

    /// Notes that a background task releases this claim, in case the runtime shuts down first.
    pub(crate) fn begin_release(&self, claim: &Arc<Claim>) {
        if self.loss().is_none() && !self.engine.ends_with_connection(&claim.line) {
            self.releases.insert(&self.engine, claim);
        }
    }

    pub(crate) fn finish_release(&self, claim: &Claim) {
        self.releases.remove(claim);
    }

    /// What the places say that hang on it.
    pub(crate) fn words(&self) -> &Words {
        self.loose.words()
    }

    /// Ends the lease now, whoever still holds something by it.
    pub(crate) async fn end(&self) {
        self.keeper.abort();
        self.releases.clear();
        if !self.runs_out() {
            self.state.send_modify(|state| state.loss = Some(Loss::LeaseEnded));
            revoke(&*self.engine, &self.lease, self.term()).await;
        }
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

/// Ends a lease, asking again until there is an answer or it has ended by itself.
async fn revoke(engine: &dyn Engine, lease: &Lease, term: Term) {
    let revoked = async {
        while engine.revoke(lease).await.is_err() {
            tokio::time::sleep(term.pause()).await;
        }
    };
    tokio::select! {
        biased;
        () = clock::wait_until(term.ends_at()) => {}
        () = revoked => {}
    }
}

/// Ends the lease, so that nobody has to wait for what hangs on it.
impl Drop for Session {
    fn drop(&mut self) {
        self.keeper.abort();
        if *self.has_ended.get_mut() || self.runs_out() {
            return;
        }
        let (engine, lease, term) = (self.engine.clone(), self.lease.clone(), self.term());
        background::spawn(&self.runtime, async move { revoke(&*engine, &lease, term).await });
    }
}

/// Renews a lease until it is lost.
///
/// Renewals overlap: a server that is slow to answer still counts, from the moment at which it was
/// asked, and one that never answers does not keep us from asking again.
async fn keep(
    engine: Arc<dyn Engine>,
    lease: Lease,
    ttl: Duration,
    state: watch::Sender<State>,
    loose: LooseEnds,
) {
    let ask = async |sent| (sent, engine.renew(&lease).await);
    let mut questions = FuturesUnordered::new();
    // When those were sent that have no answer yet.
    let mut open = BTreeSet::new();
    let (mut was_away, mut breaks) = (false, engine.breaks());
    let mut ask_at = state.borrow().term.renew_at();
    let loss = loop {
        let term = state.borrow().term;
        tokio::select! {
            () = clock::wait_until(term.stop_at()) => break Loss::Unconfirmed,
            () = clock::wait_until(ask_at) => {
                let now = clock::now();
                questions.push(ask(now));
                open.insert(now);
                ask_at = now + term.answer_max();
            }
            Some((sent, answer)) = questions.next() => match answer {
                Ok(true) => {
                    // Whoever was told that it is lost may have acted on that: it stays lost.
                    if !confirm(&state, sent, ttl) {
                        break Loss::Unconfirmed;
                    }
                    observe::renewed(true);
                    // An earlier one that has no answer may have gone to a server that is gone.
                    was_away |= open.first().is_some_and(|first| *first < sent);
                    was_away |= std::mem::replace(&mut breaks, engine.breaks()) != breaks;
                    questions.clear();
                    open.clear();
                    ask_at = state.borrow().term.renew_at();
                    loose.tie(&engine, std::mem::take(&mut was_away));
                }
                Ok(false) => break Loss::LeaseEnded,
                Err(error) => {
                    tracing::debug!(%error, "lease renewal failed");
                    open.remove(&sent);
                    was_away = true;
                    observe::renewed(false);
                    ask_at = ask_at.min(clock::now() + term.pause());
                }
            },
        }
    };
    tracing::warn!(lease = &*lease.id, "lost all claims of a lease: {loss}");
    state.send_modify(|state| state.loss = Some(loss));
}

/// Learns of a confirmation; `false` where it came too late.
fn confirm(state: &watch::Sender<State>, sent: Duration, ttl: Duration) -> bool {
    let mut is_in_time = false;
    state.send_if_modified(|state| {
        is_in_time = clock::now() < state.term.stop_at();
        if is_in_time {
            state.term.confirm(sent, ttl);
        }
        // Whoever waits for the end need not be woken for that.
        false
    });
    is_in_time
}
