//! What a group records of its own progress.

use std::time::Duration;

use super::Control;

/// All that an engine knows of a group without visiting a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The pause and the policy.
    pub control: Control,
    /// The rest of a pause that ends by itself.
    pub paused_for: Option<Duration>,
    /// `None` on a broker.
    pub totals: Option<Totals>,
}

impl Status {
    /// Returns the status of a group that records nothing else.
    pub const fn new(control: Control) -> Self {
        Self { control, paused_for: None, totals: None }
    }

    /// Returns whether a pause of either kind holds the consumers back.
    pub const fn is_paused(&self) -> bool {
        self.control.is_paused || self.paused_for.is_some()
    }
}

/// Counts that only rise. The last three are parts of [`Counts::purged`](super::Counts::purged).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The messages that the group has received.
    pub sent: u64,
    /// Those that a consumer has completed.
    pub done: u64,
    /// Those that were deleted because no attempt could start before their expiry.
    pub expired: u64,
    /// Those that a newer message has replaced.
    pub replaced: u64,
    /// Those that have failed, and that a limit for the dead has deleted.
    pub discarded: u64,
}

impl Totals {
    /// Returns the number of messages that have left the group through a consumer.
    pub const fn finished(&self) -> u64 {
        self.done + self.expired + self.discarded
    }
}

/// In the order of the fields.
impl From<[u64; 5]> for Totals {
    fn from([sent, done, expired, replaced, discarded]: [u64; 5]) -> Self {
        Self { sent, done, expired, replaced, discarded }
    }
}

impl From<Totals> for [u64; 5] {
    fn from(Totals { sent, done, expired, replaced, discarded }: Totals) -> Self {
        [sent, done, expired, replaced, discarded]
    }
}
