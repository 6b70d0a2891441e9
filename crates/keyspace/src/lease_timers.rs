//! The leader's lease timers, which decide when leases expire.

mod idle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_core::Time;

use self::idle::IdleTimes;
use crate::lease::LEASES_PER_COMMAND_MAX;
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
    leases: BTreeMap<i64, Timer>,
    /// The time of each lease's next checkpoint or expiry. At most one entry per lease.
    due: BTreeSet<(Time, i64)>,
    /// When the marker of this leadership is due, until it is proposed. See [`IdleTimes`].
    marker_at: Option<Time>,
    idle: IdleTimes,
}

/// Minimum remaining time that is checkpointed, in seconds.
const CHECKPOINT_SECONDS_MIN: i64 = 1;

#[derive(Clone, Copy, Debug)]
struct Timer {
    ttl: i64,
    deadline: Time,
    /// The remaining seconds of the latest checkpoint, proposed or applied.
    checkpointed: i64,
    /// Number of this leader's checkpoints below the full TTL that are proposed but not applied.
    pending_checkpoints: u32,
    /// Whether the lease's expiry is proposed.
    is_expiring: bool,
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
    pub fn start_leading<'a>(&mut self, now: Time, leases: impl Iterator<Item = (i64, &'a Lease)>) {
        self.stop_leading();
        self.is_leading = true;
        for (id, lease) in leases {
            self.start_timer(
                now - self.idle.deductible_time(now, id),
                id,
                lease.ttl(),
                Some(lease.remaining()),
            );
            self.marker_at = Some(now);
        }
    }

    /// Stops the timers because this node is no longer the leader.
    pub fn stop_leading(&mut self) {
        *self = Self { idle: std::mem::take(&mut self.idle), ..Self::default() };
    }

    /// Records that the first entry of any leadership was applied. Every member calls this, and
    /// passes every later reply to [`Self::on_applied`]. Installing a snapshot requires new timers.
    pub fn on_new_leadership<'a>(
        &mut self,
        now: Time,
        leases: impl Iterator<Item = (i64, &'a Lease)>,
    ) {
        self.idle.on_new_leadership(now, leases.map(|(id, _)| id));
    }

    /// Records the effect of an applied command on the leases.
    pub fn on_applied(&mut self, now: Time, reply: &Reply) {
        match reply {
            Reply::LeaseGrant { id, ttl, .. } => self.on_granted(now, *id, *ttl),
            Reply::LeaseRevoke { id, .. } => self.on_removed(*id),
            Reply::LeaseExpire { ids } => ids.iter().for_each(|id| self.on_removed(*id)),
            Reply::LeaseCheckpoint { remaining } if remaining.is_empty() => {
                self.idle.on_leadership_marker()
            }
            Reply::LeaseCheckpoint { remaining } => {
                remaining.iter().for_each(|(id, seconds)| self.on_checkpoint(*id, *seconds));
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
    pub fn on_granted(&mut self, now: Time, id: i64, ttl: i64) {
        if self.is_leading {
            self.on_removed(id);
            self.start_timer(now, id, ttl, None);
        }
    }

    /// Records an applied checkpoint.
    pub fn on_checkpoint(&mut self, id: i64, seconds: i64) {
        self.idle.forget(id);
        self.update_timer(id, |timer| {
            // Only a keep-alive checkpoints the full TTL. The timers' checkpoints are lower.
            if seconds < timer.ttl {
                timer.pending_checkpoints = timer.pending_checkpoints.saturating_sub(1);
            } else {
                timer.inherited = None;
            }
            timer.checkpointed = seconds;
        });
    }

    /// Removes the timer of an expired or revoked lease.
    pub fn on_removed(&mut self, id: i64) {
        self.idle.forget(id);
        if let Some(timer) = self.leases.remove(&id) {
            self.due.remove(&(timer.next_due_at(), id));
        }
    }

    /// Resets a lease to its full TTL. Returns `None` if the lease is unknown or its expiry is
    /// already proposed.
    pub fn renew(&mut self, now: Time, id: i64) -> Option<LeaseTtl> {
        let timer = self.leases.get_mut(&id).filter(|timer| !timer.is_expiring)?;
        self.due.remove(&(timer.next_due_at(), id));
        timer.deadline = now + seconds(timer.ttl);
        let needs_checkpoint = timer.pending_checkpoints > 0
            || timer.checkpointed < timer.ttl
            || timer.inherited.is_some();
        let needs_checkpoint = needs_checkpoint && !planted(Bug::SkipsNotes);
        self.due.insert((timer.next_due_at(), id));
        Some(LeaseTtl { ttl: timer.ttl, remaining: timer.ttl, needs_checkpoint })
    }

    /// Returns the TTL of a lease, or `None` in the same cases as [`Self::renew`].
    pub fn time_to_live(&self, now: Time, id: i64) -> Option<LeaseTtl> {
        let timer = self.leases.get(&id).filter(|timer| !timer.is_expiring)?;
        Some(LeaseTtl { ttl: timer.ttl, remaining: timer.remaining(now), needs_checkpoint: false })
    }

    /// Returns the expire or checkpoint command that is due, if any. After appending it to the
    /// leader's log, call [`Self::on_proposed`] and then this method again.
    pub fn due_command(&self, now: Time) -> Option<Command> {
        if self.marker_at.is_some() {
            return Some(Command::LeaseCheckpoint { remaining: Vec::new() });
        }
        let due = self
            .due
            .iter()
            .take(LEASES_PER_COMMAND_MAX)
            .take_while(|(at, _)| *at <= now)
            .map(|(_, id)| *id);
        let is_over = |id: &i64| self.leases[id].deadline <= now;
        let ids: Vec<i64> = due.clone().filter(is_over).collect();
        if !ids.is_empty() {
            return Some(Command::LeaseExpire { ids });
        }
        // Rounded up, because the next leader may start immediately and must not expire the lease
        // early. At least a second has passed since the last checkpoint, so this one is smaller.
        let checkpoint = |id: i64| (id, self.leases[&id].remaining_seconds_ceil(now));
        let remaining: Vec<(i64, i64)> = due.map(checkpoint).collect();
        (!remaining.is_empty()).then_some(Command::LeaseCheckpoint { remaining })
    }

    /// Records that the leader appended the command from [`Self::due_command`] to its log. Either
    /// the command commits or the leadership ends.
    pub fn on_proposed(&mut self, command: &Command) {
        match command {
            Command::LeaseExpire { ids } => {
                for id in ids {
                    self.update_timer(*id, |timer| timer.is_expiring = true);
                }
            }
            Command::LeaseCheckpoint { remaining } if remaining.is_empty() => self.marker_at = None,
            Command::LeaseCheckpoint { remaining } => {
                for (id, seconds) in remaining {
                    self.update_timer(*id, |timer| {
                        timer.pending_checkpoints += 1;
                        timer.checkpointed = *seconds;
                    });
                }
            }
            _ => {}
        }
    }

    /// Returns when [`Self::due_command`] next has a command, unless a lease is renewed or granted
    /// first.
    pub fn wake_at(&self) -> Time {
        self.marker_at.or_else(|| self.due.first().map(|(at, _)| *at)).unwrap_or(Time::NEVER)
    }

    fn start_timer(&mut self, now: Time, id: i64, ttl: i64, inherited: Option<i64>) {
        let remaining = inherited.unwrap_or(ttl);
        let duration = seconds(remaining);
        let duration = if planted(Bug::ExpiresEarly) { duration / 2 } else { duration };
        let deadline = now + duration;
        let checkpointed = remaining;
        let pending_checkpoints = 0;
        let is_expiring = false;
        let timer =
            Timer { ttl, deadline, checkpointed, pending_checkpoints, is_expiring, inherited };
        self.leases.insert(id, timer);
        self.due.insert((timer.next_due_at(), id));
    }

    fn update_timer(&mut self, id: i64, change: impl FnOnce(&mut Timer)) {
        let Some(timer) = self.leases.get_mut(&id) else { return };
        self.due.remove(&(timer.next_due_at(), id));
        change(timer);
        if !timer.is_expiring {
            self.due.insert((timer.next_due_at(), id));
        }
    }
}

impl Timer {
    /// Returns the time of the lease's next checkpoint or its expiry.
    fn next_due_at(&self) -> Time {
        let doubling = self
            .inherited
            .map_or(0, |start| self.checkpointed - (start - self.checkpointed).max(1));
        let left = doubling.max(self.checkpointed / 2);
        if left < CHECKPOINT_SECONDS_MIN { self.deadline } else { self.deadline - seconds(left) }
    }

    fn remaining(&self, now: Time) -> i64 {
        self.deadline.since(now).as_secs().cast_signed()
    }

    fn remaining_seconds_ceil(&self, now: Time) -> i64 {
        let left = self.deadline.since(now);
        (left.as_secs() + u64::from(left.subsec_nanos() > 0)).cast_signed()
    }
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.unsigned_abs())
}

#[cfg(test)]
mod tests;
