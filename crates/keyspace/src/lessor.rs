mod idle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_core::Time;

use self::idle::IdleTimes;
use crate::lease::LEASES_MAX;
use crate::planted::{Bug, has};
use crate::{Command, Lease, Reply};

/// The clock of the leases, which only the leader runs.
///
/// The log says which leases there are; how much of its time each has used up is known to the
/// leader alone, by its own monotonic clock, and costs the log nothing while leases are kept alive.
/// When a lease is over, that becomes a command in the log, and only then is it over.
///
/// **Why no lease ends early.** A new leader begins once everything before its leadership is
/// applied, and gives each lease all the time that the log knows it to have, from then on. What an
/// earlier leader granted began earlier. It deducts only time in which the log proves that there
/// was no renewal. So no lease ends early, as long as what a lease was given is in the log or stems
/// from the present leader. [`LeaseTtl::needs_checkpoint`] ensures the first. The caller ensures
/// the second: an answer is valid only if the leader that gave it still led when the question was
/// put.
///
/// **How late one may end.** The time that a lease has used up is noted in the log each time that
/// half of what was last noted is gone, so a change of leaders at most doubles what was left.
/// A new leader also notes each inherited lease after 1, 2, 4, ... seconds until its first renewal.
/// `lessor/idle.rs` adds up leaderships that are shorter than a second. An abandoned lease
/// therefore ends however often the leader changes.
///
/// What it is not: it decides nothing about keys, and nothing that it says counts before it is
/// committed.
#[derive(Debug, Default)]
pub struct LeaseTimers {
    is_leading: bool,
    leases: BTreeMap<i64, Clock>,
    /// When something is to be done about a lease; one entry at most for each.
    due: BTreeSet<(Time, i64)>,
    /// When the marker of this leadership is due, until it is proposed. See [`IdleTimes`].
    marker_at: Option<Time>,
    idle: IdleTimes,
}

/// Less is not noted, in seconds.
const NOTED_SECONDS_MIN: i64 = 1;

#[derive(Clone, Copy, Debug)]
struct Clock {
    ttl: i64,
    deadline: Time,
    /// What the log knows it to have, in seconds.
    noted: i64,
    /// How many notes of ours that say less are on their way into the log.
    noting: u32,
    /// Its end is on its way into the log.
    is_ending: bool,
    /// The seconds that the lease had when this leadership began, until a renewal is in the log.
    inherited: Option<i64>,
}

/// How much time a lease has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTtl {
    /// The whole of it, in seconds.
    pub ttl: i64,
    /// What is left, in seconds, rounded down.
    pub remaining: i64,
    /// The log knows of less than the lease was given. [`Command::LeaseCheckpoint`] with its whole
    /// time must be applied before anybody is told that it was kept alive.
    pub needs_checkpoint: bool,
}

impl LeaseTimers {
    /// A leadership begins: everything before it is applied.
    pub fn begin<'a>(&mut self, now: Time, leases: impl Iterator<Item = (i64, &'a Lease)>) {
        self.end();
        self.is_leading = true;
        for (id, lease) in leases {
            self.start(now - self.idle.credit(now, id), id, lease.ttl(), Some(lease.remaining()));
            self.marker_at = Some(now);
        }
    }

    /// The leadership is over; another one's clock counts.
    pub fn end(&mut self) {
        *self = Self { idle: std::mem::take(&mut self.idle), ..Self::default() };
    }

    /// Records that the opening entry of any leadership was applied. Every member calls this, and
    /// passes every later reply to [`Self::applied`]. Installing a snapshot requires a new lessor.
    pub fn opened<'a>(&mut self, now: Time, leases: impl Iterator<Item = (i64, &'a Lease)>) {
        self.idle.opened(now, leases.map(|(id, _)| id));
    }

    /// Records the effect of an applied command on the leases.
    pub fn applied(&mut self, now: Time, reply: &Reply) {
        match reply {
            Reply::LeaseGrant { id, ttl, .. } => self.granted(now, *id, *ttl),
            Reply::LeaseRevoke { id, .. } => self.ended(*id),
            Reply::LeaseExpire { ids } => ids.iter().for_each(|id| self.ended(*id)),
            Reply::LeaseCheckpoint { remaining } if remaining.is_empty() => self.idle.marked(),
            Reply::LeaseCheckpoint { remaining } => {
                remaining.iter().for_each(|(id, seconds)| self.noted(*id, *seconds));
            }
            Reply::Put(_)
            | Reply::DeleteRange(_)
            | Reply::Txn(_)
            | Reply::Compact { .. }
            | Reply::PublishMember
            | Reply::Auth { .. }
            | Reply::SignIn { .. }
            | Reply::Alarm { .. } => {}
        }
    }

    /// Whether this clock counts.
    pub const fn is_leading(&self) -> bool {
        self.is_leading
    }

    /// A lease was granted.
    pub fn granted(&mut self, now: Time, id: i64, ttl: i64) {
        if self.is_leading {
            self.ended(id);
            self.start(now, id, ttl, None);
        }
    }

    /// A note about a lease was applied.
    pub fn noted(&mut self, id: i64, seconds: i64) {
        self.idle.forget(id);
        self.advance(id, |clock| {
            // Only who keeps a lease alive notes the whole of its time; notes of ours say less.
            if seconds < clock.ttl {
                clock.noting = clock.noting.saturating_sub(1);
            } else {
                clock.inherited = None;
            }
            clock.noted = seconds;
        });
    }

    /// A lease has ended.
    pub fn ended(&mut self, id: i64) {
        self.idle.forget(id);
        if let Some(clock) = self.leases.remove(&id) {
            self.due.remove(&(clock.next(), id));
        }
    }

    /// Gives a lease all of its time again; `None` if there is none of this number, or its end is
    /// on its way.
    pub fn renew(&mut self, now: Time, id: i64) -> Option<LeaseTtl> {
        let clock = self.leases.get_mut(&id).filter(|clock| !clock.is_ending)?;
        self.due.remove(&(clock.next(), id));
        clock.deadline = now + seconds(clock.ttl);
        let knows_less = clock.noting > 0 || clock.noted < clock.ttl || clock.inherited.is_some();
        let needs_checkpoint = knows_less && !has(Bug::SkipsNotes);
        self.due.insert((clock.next(), id));
        Some(LeaseTtl { ttl: clock.ttl, remaining: clock.ttl, needs_checkpoint })
    }

    /// How much time a lease has; `None` as in [`Self::renew`].
    pub fn time(&self, now: Time, id: i64) -> Option<LeaseTtl> {
        let clock = self.leases.get(&id).filter(|clock| !clock.is_ending)?;
        Some(LeaseTtl { ttl: clock.ttl, remaining: clock.remaining(now), needs_checkpoint: false })
    }

    /// What must be proposed now, if anything: that leases end, or how much time they have. Call
    /// [`Self::proposed`] with it once it is in the leader's own log, and then ask again.
    pub fn due(&self, now: Time) -> Option<Command> {
        if self.marker_at.is_some() {
            return Some(Command::LeaseCheckpoint { remaining: Vec::new() });
        }
        let due =
            self.due.iter().take(LEASES_MAX).take_while(|(at, _)| *at <= now).map(|(_, id)| *id);
        let is_over = |id: &i64| self.leases[id].deadline <= now;
        let ids: Vec<i64> = due.clone().filter(is_over).collect();
        if !ids.is_empty() {
            return Some(Command::LeaseExpire { ids });
        }
        // Rounded up: the next leader may begin at once, and must not end it early. At least a
        // second has passed since the last note, so this one is smaller.
        let note = |id: i64| (id, self.leases[&id].remaining_at_most(now));
        let remaining: Vec<(i64, i64)> = due.map(note).collect();
        (!remaining.is_empty()).then_some(Command::LeaseCheckpoint { remaining })
    }

    /// What [`Self::due`] gave is in the leader's log under its leadership. It is committed, or the
    /// leadership ends.
    pub fn proposed(&mut self, command: &Command) {
        match command {
            Command::LeaseExpire { ids } => {
                for id in ids {
                    self.advance(*id, |clock| clock.is_ending = true);
                }
            }
            Command::LeaseCheckpoint { remaining } if remaining.is_empty() => self.marker_at = None,
            Command::LeaseCheckpoint { remaining } => {
                for (id, seconds) in remaining {
                    self.advance(*id, |clock| {
                        clock.noting += 1;
                        clock.noted = *seconds;
                    });
                }
            }
            _ => {}
        }
    }

    /// When [`Self::due`] has something, unless a lease is renewed or granted before.
    pub fn wake_at(&self) -> Time {
        self.marker_at.or_else(|| self.due.first().map(|(at, _)| *at)).unwrap_or(Time::NEVER)
    }

    fn start(&mut self, now: Time, id: i64, ttl: i64, inherited: Option<i64>) {
        let remaining = inherited.unwrap_or(ttl);
        let share = if has(Bug::ExpiresEarly) { 2 } else { 1 };
        let deadline = now + seconds(remaining) / share;
        let (noted, noting, is_ending) = (remaining, 0, false);
        let clock = Clock { ttl, deadline, noted, noting, is_ending, inherited };
        self.leases.insert(id, clock);
        self.due.insert((clock.next(), id));
    }

    fn advance(&mut self, id: i64, change: impl FnOnce(&mut Clock)) {
        let Some(clock) = self.leases.get_mut(&id) else { return };
        self.due.remove(&(clock.next(), id));
        change(clock);
        if !clock.is_ending {
            self.due.insert((clock.next(), id));
        }
    }
}

impl Clock {
    /// When something is to be done about it.
    fn next(&self) -> Time {
        let doubling = self.inherited.map_or(0, |start| self.noted - (start - self.noted).max(1));
        let left = doubling.max(self.noted / 2);
        if left < NOTED_SECONDS_MIN { self.deadline } else { self.deadline - seconds(left) }
    }

    fn remaining(&self, now: Time) -> i64 {
        self.deadline.since(now).as_secs().cast_signed()
    }

    fn remaining_at_most(&self, now: Time) -> i64 {
        let left = self.deadline.since(now);
        (left.as_secs() + u64::from(left.subsec_nanos() > 0)).cast_signed()
    }
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.unsigned_abs())
}

#[cfg(test)]
mod tests;
