//! The whole replicated state: the user's machine, the roster and the receipts.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::receipts::Receipts;
use crate::{Record, Refusal, Roster, StateMachine, codec};

/// The start of a snapshot, with the version of its format. Roster, receipts and machine follow.
const MAGIC: [u8; 8] = *b"machine1";

#[derive(Default)]
pub struct State<M> {
    pub machine: M,
    pub roster: Arc<Roster>,
    receipts: Receipts,
}

/// Why no later entry may be applied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    #[error("this version cannot decode the command: {0}")]
    Undecodable(String),
    #[error("`apply` has panicked: {0}")]
    Panicked(String),
}

impl<M: StateMachine> State<M> {
    /// Applies an encoded [`Record`]. Only a command has an output.
    pub fn apply(&mut self, record: &[u8]) -> Result<Option<Result<M::Output, Refusal>>, Fault> {
        let applied = catch_panic(|| self.decode_and_apply(record)).map_err(Fault::Panicked)?;
        applied.map_err(|error| Fault::Undecodable(error.to_string()))
    }

    /// Writes what precedes the machine in a snapshot. That of a backup has an empty `roster`.
    pub fn save_header(&self, roster: &Roster, writer: &mut dyn Write) -> io::Result<()> {
        writer.write_all(&MAGIC)?;
        codec::write(roster, writer)?;
        self.receipts.save(writer)
    }

    pub fn load(reader: &mut dyn Read) -> io::Result<Self> {
        let mut magic = MAGIC;
        reader.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(io::Error::other("it has another format"));
        }
        let roster = Arc::new(codec::read(reader)?);
        let receipts = Receipts::load(reader)?;
        let machine = catch_panic(|| M::load(reader)).map_err(io::Error::other)??;
        if reader.read(&mut [0])? > 0 {
            return Err(io::Error::other("`load` has not read all that `save` has written"));
        }
        Ok(Self { machine, roster, receipts })
    }

    fn decode_and_apply(
        &mut self,
        record: &[u8],
    ) -> io::Result<Option<Result<M::Output, Refusal>>> {
        match Record::decode(record).map_err(io::Error::other)? {
            Record::Command(ticket, command) => {
                let command = codec::decode(command)?;
                return Ok(Some(match ticket {
                    Some(ticket) => self.receipts.once(ticket, || self.machine.apply(command)),
                    None => Ok(self.machine.apply(command)),
                }));
            }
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
