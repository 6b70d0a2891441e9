//! The whole replicated state: the user's machine, the roster and the receipts.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing_core::{Index, Random};
use serde::{Deserialize, Serialize};

use crate::receipts::Receipts;
use crate::{Context, Record, Refusal, Roster, Stamp, StateMachine, codec};

/// The start of a snapshot, with the version of its format. Roster, receipts and machine follow. If
/// the roster has a cluster version, the [`Latest`] precedes the receipts.
const MAGIC: [u8; 8] = *b"machine1";

#[derive(Default)]
pub struct State<M> {
    pub machine: M,
    pub roster: Arc<Roster>,
    receipts: Receipts,
    latest: Latest,
}

/// The time of the log, and the entry of the last stamp.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Latest {
    time: u64,
    index: u64,
}

/// Why no later entry may be applied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    #[error("this version cannot decode the command: {0}")]
    Undecodable(String),
    #[error("the cluster needs version {needed} of the machine, and this is version {own}")]
    TooOld { needed: u32, own: u32 },
    #[error("`apply` has panicked: {0}")]
    Panicked(String),
}

impl<M: StateMachine> State<M> {
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            roster: Arc::default(),
            receipts: Receipts::default(),
            latest: Latest::default(),
        }
    }

    /// Applies an encoded [`Record`]. Only a command has an output.
    pub fn apply(
        &mut self,
        index: Index,
        record: &[u8],
    ) -> Result<Option<Result<M::Output, Refusal>>, Fault> {
        catch_panic(|| self.decode_and_apply(index, record)).map_err(Fault::Panicked)?
    }

    /// A panic shows at the next command.
    pub fn wake_at(&self) -> Option<SystemTime> {
        catch_panic(|| self.machine.wake_at()).ok().flatten()
    }

    /// Returns the log's time.
    pub fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.latest.time)
    }

    /// Returns the highest index that the machine has seen with a stamp.
    pub const fn latest_index(&self) -> Index {
        Index(self.latest.index)
    }

    /// Writes what precedes the machine in a snapshot. The `roster` of a backup has no members.
    pub fn save_header(&self, roster: &Roster, writer: &mut dyn Write) -> io::Result<()> {
        writer.write_all(&MAGIC)?;
        codec::write(roster, writer)?;
        if roster.cluster_version().is_some() {
            codec::write(&self.latest, writer)?;
        }
        self.receipts.save(writer)
    }

    /// `load_machine` reads what [`Snapshot::save`](crate::Snapshot::save) has written.
    pub fn load(
        reader: &mut dyn Read,
        load_machine: impl FnOnce(&mut dyn Read) -> io::Result<M>,
    ) -> io::Result<Self> {
        let mut magic = MAGIC;
        reader.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(io::Error::other("it has another format"));
        }

        let roster: Roster = codec::read(reader)?;
        let mut latest = Latest::default();
        if let Some(version) = roster.cluster_version() {
            Self::require_version(version).map_err(io::Error::other)?;
            latest = codec::read(reader)?;
        }
        let receipts = Receipts::load(reader)?;

        let machine = catch_panic(|| load_machine(reader)).map_err(io::Error::other)??;
        if reader.read(&mut [0])? > 0 {
            return Err(io::Error::other("`load` has not read all that `save` has written"));
        }
        Ok(Self { machine, roster: Arc::new(roster), receipts, latest })
    }

    fn decode_and_apply(
        &mut self,
        index: Index,
        record: &[u8],
    ) -> Result<Option<Result<M::Output, Refusal>>, Fault> {
        match Record::decode(record).map_err(Fault::undecodable)? {
            Record::Command(stamp, ticket, command) => {
                let context = self.advance(index, stamp)?;
                let command = codec::decode(command).map_err(Fault::undecodable)?;
                let apply = || self.machine.apply_with(command, context);
                return Ok(Some(match ticket {
                    Some(ticket) => self.receipts.once(ticket, apply),
                    None => Ok(apply()),
                }));
            }
            Record::Tick(stamp) => _ = self.advance(index, Some(stamp))?,
            Record::Started { node, name, version } => {
                Arc::make_mut(&mut self.roster).start(node, name, version);
            }
            Record::Copied(node) => Arc::make_mut(&mut self.roster).mark_copy(node),
            Record::Verdict { index, members } => {
                for (node, has_diverged) in members {
                    Arc::make_mut(&mut self.roster).judge(node, has_diverged, index);
                }
            }
        }
        Ok(None)
    }

    /// Raises the cluster's version and the log's time, and wakes the machine if that is due.
    fn advance(&mut self, index: Index, stamp: Option<Stamp>) -> Result<Context, Fault> {
        let Some(stamp) = stamp else { return Ok(self.context(index, index.0)) };

        Self::require_version(stamp.version)?;
        if self.roster.cluster_version() < Some(stamp.version) {
            Arc::make_mut(&mut self.roster).set_cluster_version(stamp.version);
        }
        self.latest = Latest { time: self.latest.time.max(stamp.time), index: index.0 };

        let context = self.context(index, stamp.seed);
        if self.machine.wake_at().is_some_and(|due| due <= context.time) {
            self.machine.wake(self.context(index, !stamp.seed));
        }
        Ok(context)
    }

    fn context(&self, index: Index, seed: u64) -> Context {
        Context::new(index.0, self.time(), Random::new(seed).next_u64())
    }

    const fn require_version(needed: u32) -> Result<(), Fault> {
        if needed > M::VERSION { Err(Fault::TooOld { needed, own: M::VERSION }) } else { Ok(()) }
    }
}

impl Fault {
    fn undecodable(cause: impl ToString) -> Self {
        Self::Undecodable(cause.to_string())
    }
}

/// Runs a user's code, and returns the message of its panic.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        text.or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("panic without a message")
            .into()
    })
}
