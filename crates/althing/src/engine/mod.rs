//! What an engine does, so that every primitive works on it.
//!
//! An engine keeps **lines**. Whoever wants something takes the last **place** in its line. The
//! place gets a number, the [`Token`]: greater than that of every place that the line ever had. A
//! place hangs on a **lease**, and goes when its owner leaves or the lease ends, which it does by
//! itself unless it is renewed.
//!
//! That is all. Who has nobody before them holds the lock; who has fewer than three, one of three
//! permits; the first in the line leads, the whole line is the group. [`Access`] is the one place
//! that says who waits for whom, and a place's token is the fencing token of whatever it gets.
//!
//! Beside the lines an engine keeps [`Entries`]: keys with a value and a revision.
//!
//! An engine answers what it is asked, and remembers nothing of its own about who holds what. It
//! need not retry, keep leases alive or clean up after a caller that went away: that is done once,
//! for all of them, by the crate.

mod access;
mod claim;
mod entry;
mod guarantees;
mod line;

pub use access::{Access, QueuePosition};
pub use claim::{Claim, ClaimId, Lease};
pub use entry::{Condition, Entry, Write, Written};
pub use guarantees::{Durability, Guarantees, Reach, Wakes, Weakness};
pub(crate) use line::check_name;
pub use line::{Kind, Member, Resource, Token};

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use crate::Error;

// A trait has no alias that can be deprecated, so its former name is only hidden.
#[doc(hidden)]
pub use WaitQueues as Lines;

/// Former name of [`Resource`].
#[deprecated(since = "0.1.0", note = "use `Resource`")]
pub type Line = Resource;

/// Former name of [`Member`].
#[deprecated(since = "0.1.0", note = "use `Member`")]
pub type Place = Member;

/// Former name of [`QueuePosition`].
#[deprecated(since = "0.1.0", note = "use `QueuePosition`")]
pub type Standing = QueuePosition;

/// A server, a file or a piece of memory that keeps lines and entries.
///
/// `althing-conformance` is the suite that says whether one does it right.
pub trait Engine: WaitQueues + Entries + fmt::Debug + Send + Sync + 'static {
    /// What it promises, with what was found out about the server when it was opened.
    fn guarantees(&self) -> &Guarantees;

    /// How often a connection to the server has broken. The next one may lead to another server,
    /// which took over and has not heard of the last that was done.
    fn breaks(&self) -> u64 {
        0
    }

    /// Waits until what the engine runs in this very process has stopped, which it does once nobody
    /// has the engine any more; a few seconds at most.
    fn stopped(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// The lines, and the leases that places hang on.
///
/// Each call is one question and one answer. Where there is none in a reasonable time the call
/// fails with [`ErrorKind::Unknown`](crate::ErrorKind::Unknown); it never waits for ever, but for
/// the two that say so. A call may be dropped at any moment, and made again.
#[async_trait]
pub trait WaitQueues: Send + Sync {
    /// Begins a lease. Its length is `ttl`, or what the engine makes of that, which the answer
    /// says.
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error>;

    /// Gives a lease its whole length again, counted from no earlier than this call. `false` where
    /// it has ended, which is for ever.
    async fn renew(&self, lease: &Lease) -> Result<bool, Error>;

    /// Ends a lease, and with it all its places. One that has ended already is no error.
    async fn revoke(&self, lease: &Lease) -> Result<(), Error>;

    /// Takes the last place in the claim's line, if it has none yet: made twice, the call gives the
    /// same place. `None` where the claim would have to wait and does not want to; it has no place
    /// then.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) where the lease has ended.
    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error>;

    /// Where the claim stands; `None` where its place is gone.
    async fn look(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error>;

    /// Waits until one of these places is gone, however it went, and comes back soon after; at once
    /// where one is gone already. It may come back without a reason, but not in a tight loop.
    async fn gone(&self, line: &Resource, places: &[Token]) -> Result<(), Error>;

    /// Whether a place in this line ends with the connection that it was taken on. No other server
    /// knows of it then, and [`is_gone`](Self::is_gone) tells when it has ended.
    fn ends_with_connection(&self, _line: &Resource) -> bool {
        false
    }

    /// Whether a place that the claim had is known to be gone, without a question to the server.
    fn is_gone(&self, _claim: &Claim) -> bool {
        false
    }

    /// Gives the claim's place up; `false` where it had none.
    async fn leave(&self, claim: &Claim) -> Result<bool, Error>;

    /// Whether the server remembers every name that a claim ever had, and is slower for it. Claims
    /// then get the names of those that have ended.
    fn remembers_names(&self) -> bool {
        false
    }

    /// Changes what the claim's place says; `false` where it has none.
    async fn say(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error>;

    /// What a claim's place is called on the engine itself, for whoever wants to look at it there
    /// or to write on the condition that it exists; `None` where it has no such name. Where the
    /// engine [remembers names](Self::remembers_names), a later place may be called the same, and
    /// the condition has to be that it is still the one with this token.
    fn key(&self, _claim: &Claim) -> Option<String> {
        None
    }

    /// Every place of a line, the first one first.
    async fn places(&self, line: &Resource) -> Result<Vec<Member>, Error>;

    /// Waits until a line is not as it was known, be it a place or what one says; otherwise as
    /// [`WaitQueues::gone`].
    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error>;

    /// Every line that has a place, in order.
    async fn lines(&self) -> Result<Vec<Resource>, Error>;
}

/// Keys with values.
#[async_trait]
pub trait Entries: Send + Sync {
    /// The entry of a key.
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error>;

    /// The entries whose keys begin with `prefix`, in the order of the keys' bytes.
    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error>;

    /// Writes or deletes an entry, if its condition holds.
    async fn write(&self, write: &Write) -> Result<Written, Error>;

    /// Waits until the entries under `prefix` are not as they were known; otherwise as
    /// [`WaitQueues::gone`].
    async fn altered(&self, prefix: &str, known: &[Entry]) -> Result<(), Error>;
}
