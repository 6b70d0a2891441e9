//! The trait of a replicated state machine. `althing-replication` runs one on real nodes, and
//! `althing-sim` under simulated faults. Both use the commands and snapshots of this crate.

mod codec;
mod context;
mod digest;
mod order;
#[doc(hidden)]
mod receipts;
#[doc(hidden)]
mod record;
#[doc(hidden)]
mod roster;
#[doc(hidden)]
mod state;

use std::io::{self, Read, Write};
use std::time::SystemTime;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use context::Context;
pub use digest::digest;
#[doc(hidden)]
pub use {
    codec::encode,
    digest::digest_to_compare,
    receipts::{Refusal, Ticket},
    record::{Record, Stamp},
    roster::Roster,
    state::{Fault, State, catch_panic},
};

/// A state that changes only by commands. Every node starts with the [`Default`], and applies the
/// same commands in the same order. Implement [`Self::apply`] or [`Self::apply_with`].
pub trait StateMachine: Snapshot + Default + Send + Sync + 'static {
    /// A change. It is stored with the names of its variants and fields.
    type Command: Serialize + DeserializeOwned;
    /// What the proposer gets. Use a `Result` for commands that can be refused.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Keeps the folders, backups and nodes of other machines away. It has at most 64 letters,
    /// digits, `.`, `_` and `-`. A cluster without a name can get one, which then never changes.
    const NAME: &'static str = "";

    /// Raise it when the state's fields or the commands change. States are compared only while all
    /// members have the same version.
    const VERSION: u32 = 0;

    /// Changes the state. The result must depend only on the state and the command: not on a clock,
    /// a random number, a file or the order of a `HashMap`. A restart applies commands again.
    ///
    /// # Panics
    /// The default does, because only a machine with [`Self::apply_with`] may lack this.
    fn apply(&mut self, _command: Self::Command) -> Self::Output {
        panic!("this machine has no `apply`; implement it, or implement and call `apply_with`")
    }

    /// Like [`Self::apply`], with a time and a seed that are the same on every node.
    fn apply_with(&mut self, command: Self::Command, _context: Context) -> Self::Output {
        self.apply(command)
    }

    /// Returns when [`Self::wake`] has work. It is called before each command, so keep it cheap.
    fn wake_at(&self) -> Option<SystemTime> {
        None
    }

    /// Changes the state once the log's time has reached [`Self::wake_at`]: before the next
    /// command, and also if none comes. The rules of [`Self::apply`] hold.
    fn wake(&mut self, _context: Context) {}

    /// Returns the first [`Self::VERSION`] that knows `command`. Proposing it fails while a member
    /// has an older one. Once it is applied, the cluster refuses older versions for good.
    fn needs_version(_command: &Self::Command) -> u32 {
        0
    }

    /// Returns a copy for a snapshot or a digest. Without one, commands wait for those.
    fn copy(&self) -> Option<Self> {
        None
    }
}

/// How a state is stored, sent and compared. Every serde type has it. Implement it yourself for a
/// state that has its own format.
pub trait Snapshot: Sized {
    /// Streams the whole state. The writer is buffered.
    ///
    /// # Errors
    /// The node keeps its log, and tries again later.
    fn save(&self, writer: &mut dyn Write) -> io::Result<()>;

    /// Reads all that [`Self::save`] has written, into a value that shares nothing with others.
    ///
    /// # Errors
    /// The node stops.
    fn load(reader: &mut dyn Read) -> io::Result<Self>;

    /// Returns the same number for equal states on any machine. [`digest()`] helps with that.
    ///
    /// # Errors
    /// The node is left out of this comparison.
    fn digest(&self) -> io::Result<u64>;
}

impl<T: Serialize + DeserializeOwned> Snapshot for T {
    fn save(&self, writer: &mut dyn Write) -> io::Result<()> {
        writer.write_all(&encode(self)?.0)
    }

    fn load(reader: &mut dyn Read) -> io::Result<Self> {
        codec::read(reader)
    }

    fn digest(&self) -> io::Result<u64> {
        digest_to_compare(self)
    }
}
