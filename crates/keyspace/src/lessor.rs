//! The leader's lease timers, which decide when leases expire.

mod idle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_core::Time;

use self::idle::IdleTimes;
use crate::lease::LEASES_MAX;
use crate::planted::{Bug, planted};
use crate::{Command, Lease, Reply};

/// Tracks lease deadlines on the leader.
///
/// The log records which leases exist. Only the leader tracks their elapsed time, with its
/// monotonic clock, so keep-alives normally need no log entry. A lease expires only when the
/// leader's expire command is applied.
///
/// **Why no lease expires early.** A new leader starts its timers after it has applied all entries
/// of earlier leaders. It gives each lease the full remaining time recorded in the log, counted
/// from that moment, which is later than any earlier leader's grant or renewal. It deducts only
/// time in which the log proves that there was no renewal. So no lease expires early if every
/// renewal is either covered by the log or made by the current leader.
/// [`LeaseTtl::needs_checkpoint`] ensures the first. The caller ensures the second: a response is
/// valid only if its leader was still the leader when the request arrived.
///
/// **How late a lease can expire.** The leader checkpoints a lease whenever half of the last
/// checkpointed time has passed, so a leader change at most doubles the remaining time. A new
/// leader also checkpoints each inherited lease after 1, 2, 4, ... seconds until its first renewal.
/// `lease_timers/idle.rs` adds up leaderships that are shorter than a second. An abandoned lease
/// therefore expires however often the leader changes.
///
/// The timers never change keys. Their commands take effect only after they are committed.
#[derive(Debug, Default)]
pub struct LeaseTimers {
    is_leading: bool,
    leases: BTreeMap<i64, Clock>,
    /// The time of each lease's next checkpoint or expiry. At most one entry per lease.
    due: BTreeSet<(Time, i64)>,
    /// When the marker of this leadership is due, until it is proposed. See [`IdleTimes`].
    marker_at: Option<Time>,
    idle: IdleTimes,
}

/// Minimum remaining time that is checkpointed, in seconds.
const NOTED_SECONDS_MIN: i64 = 1;

#[derive(Clone, Copy, Debug)]
struct Clock {
    ttl: i64,
    deadline: Time,
    /// The remaining seconds of the latest checkpoint, proposed or applied.
    noted: i64,
    /// Number of this leader's checkpoints below the full TTL that are proposed but not applied.
    noting: u32,
    /// Whether the lease's expiry is proposed.
    is_ending: bool,
    /// The seconds that the lease had when this leadership began, until a renewal is in the log.
    inherited: Option<i64>,
}

/// The granted and the remaining TTL of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTtl {
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// The remaining time in seconds, rounded down.
    pub remaining: i64,
    /// Set if the log may record less than the full TTL. The caller must apply a
    /// [`Command::LeaseCheckpoint`] with the full TTL before it acknowledges the keep-alive.
    pub needs_checkpoint: bool,
}

impl LeaseTimers {
    /// Starts the timers on a new leader. All entries of earlier leaders must be applied.
    pub fn begin<'a>(&mut self, now: Time, leases: impl Iterator<Item = (i64, &'a Lease)>) {
        self.end();
        self.is_leading = true;
        for (id, lease) in leases {
            self.start(now - self.idle.credit(now, id), id, lease.ttl(), Some(lease.remaining()));
            self.marker_at = Some(now);
        }
    }

    /// Stops the timers because this node is no longer the leader.
    pub fn end(&mut self) {
        *self = Self { idle: std::mem::take(&mut self.idle), ..Self::default() };
    }

    /// Records that the first entry of any leadership was applied. Every member calls this, and
    /// passes every later reply to [`Self::applied`]. Installing a snapshot requires new timers.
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

    /// Returns whether the timers are running, which they do only on the leader.
    pub const fn is_leading(&self) -> bool {
        self.is_leading
    }

    /// Starts the timer of a newly granted lease. Does nothing on a follower.
    pub fn granted(&mut self, now: Time, id: i64, ttl: i64) {
        if self.is_leading {
            self.ended(id);
            self.start(now, id, ttl, None);
        }
    }

    /// Records an applied checkpoint.
    pub fn noted(&mut self, id: i64, seconds: i64) {
        self.idle.forget(id);
        self.advance(id, |clock| {
            // Only a keep-alive checkpoints the full TTL. The timers' checkpoints are lower.
            if seconds < clock.ttl {
                clock.noting = clock.noting.saturating_sub(1);
            } else {
                clock.inherited = None;
            }
            clock.noted = seconds;
        });
    }

    /// Removes the timer of an expired or revoked lease.
    pub fn ended(&mut self, id: i64) {
        self.idle.forget(id);
        if let Some(clock) = self.leases.remove(&id) {
            self.due.remove(&(clock.next(), id));
        }
    }

    /// Resets a lease to its full TTL. Returns `None` if the lease is unknown or its expiry is
    /// already proposed.
    pub fn renew(&mut self, now: Time, id: i64) -> Option<LeaseTtl> {
        let clock = self.leases.get_mut(&id).filter(|clock| !clock.is_ending)?;
        self.due.remove(&(clock.next(), id));
        clock.deadline = now + seconds(clock.ttl);
        let needs_checkpoint =
            clock.noting > 0 || clock.noted < clock.ttl || clock.inherited.is_some();
        let needs_checkpoint = needs_checkpoint && !planted(Bug::SkipsNotes);
        self.due.insert((clock.next(), id));
        Some(LeaseTtl { ttl: clock.ttl, remaining: clock.ttl, needs_checkpoint })
    }

    /// Returns the TTL of a lease, or `None` in the same cases as [`Self::renew`].
    pub fn time(&self, now: Time, id: i64) -> Option<LeaseTtl> {
        let clock = self.leases.get(&id).filter(|clock| !clock.is_ending)?;
        Some(LeaseTtl { ttl: clock.ttl, remaining: clock.remaining(now), needs_checkpoint: false })
    }

    /// Returns the expire or checkpoint command that is due, if any. After appending it to the
    /// leader's log, call [`Self::proposed`] and then this method again.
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
        // Rounded up, because the next leader may start immediately and must not expire the lease
        // early. At least a second has passed since the last checkpoint, so this one is smaller.
        let note = |id: i64| (id, self.leases[&id].remaining_at_most(now));
        let remaining: Vec<(i64, i64)> = due.map(note).collect();
        (!remaining.is_empty()).then_some(Command::LeaseCheckpoint { remaining })
    }

    /// Records that the leader appended the command from [`Self::due`] to its log. Either the
    /// command commits or the leadership ends.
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

    /// Returns when [`Self::due`] next has a command, unless a lease is renewed or granted first.
    pub fn wake_at(&self) -> Time {
        self.marker_at.or_else(|| self.due.first().map(|(at, _)| *at)).unwrap_or(Time::NEVER)
    }

    fn start(&mut self, now: Time, id: i64, ttl: i64, inherited: Option<i64>) {
        let remaining = inherited.unwrap_or(ttl);
        let duration = seconds(remaining);
        let duration = if planted(Bug::ExpiresEarly) { duration / 2 } else { duration };
        let deadline = now + duration;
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
    /// Returns the time of the lease's next checkpoint or its expiry.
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
