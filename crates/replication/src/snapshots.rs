//! Streams a user's machine into and out of a snapshot.

use std::collections::VecDeque;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use althing_core::LogId;
use althing_state_machine::{State, catch_panic};
use althing_storage::{RealDisk, RealFile, SnapshotReader, SnapshotStore};
use tokio::sync::OwnedRwLockReadGuard;

use crate::StateMachine;
use crate::factory::Factory;
use crate::host::MachineHost;
use crate::runtime::pace::Pace;
use crate::runtime::{Frozen, Sink};

/// A view of the machine for a snapshot or a hash. Commands wait until it is dropped.
pub(crate) struct FrozenMachine<M> {
    pub(crate) state: OwnedRwLockReadGuard<State<M>>,
    pub(crate) host: Arc<MachineHost<M>>,
}

pub(crate) fn restore<M: StateMachine>(
    factory: &Factory<M>,
    store: &SnapshotStore<RealDisk>,
    id: LogId,
) -> Result<State<M>, String> {
    let reader = store.read(id).map_err(|error| error.to_string())?;
    factory
        .load(&mut BufReader::new(SnapshotBlockReader {
            reader: Some(reader),
            block: VecDeque::new(),
        }))
        .map_err(|error| format!("this version cannot load snapshot {id}: {error}"))
}

impl<M: StateMachine> Frozen for FrozenMachine<M> {
    fn write(self: Box<Self>, pace: &Pace, sink: Sink<'_>) -> io::Result<()> {
        pace.hurry();
        let mut writer = BufWriter::new(SinkWriter { sink, bytes: 0, has_failed: false });
        self.state.save_header(&self.state.roster, &mut writer)?;
        with_machine(self.state, |machine| machine.save(&mut writer))?;
        writer.flush()?;
        self.host.size_bytes.store(writer.get_ref().bytes, Ordering::Relaxed);
        Ok(())
    }

    fn hash(self: Box<Self>) -> Option<u64> {
        // An old library has another digest.
        let roster = &self.state.roster;
        let differs = |node| roster.version(node).is_some_and(|it| it != M::VERSION);
        if self.host.member_ids().into_iter().any(differs) {
            return None;
        }

        let digest = with_machine(self.state, M::digest);
        digest.inspect_err(|error| tracing::warn!("cannot compare the state: {error}")).ok()
    }
}

/// Releases the state early if the machine has a copy.
pub(crate) fn with_machine<M: StateMachine, T>(
    state: OwnedRwLockReadGuard<State<M>>,
    run: impl FnOnce(&M) -> io::Result<T>,
) -> io::Result<T> {
    let result = catch_panic(|| {
        let Some(copy) = state.machine.copy() else { return run(&state.machine) };
        drop(state);
        run(&copy)
    });
    result.map_err(io::Error::other)?
}

struct SinkWriter<'a> {
    sink: Sink<'a>,
    bytes: u64,
    /// A user's `save` can swallow an error, as a dropped `BufWriter` does.
    has_failed: bool,
}

impl Write for SinkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        (self.sink)(bytes).inspect_err(|_| self.has_failed = true)?;
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.has_failed { Err(io::Error::other("an earlier write has failed")) } else { Ok(()) }
    }
}

struct SnapshotBlockReader {
    /// `None` at the end.
    reader: Option<SnapshotReader<RealFile>>,
    block: VecDeque<u8>,
}

impl Read for SnapshotBlockReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while let Some(reader) = self.reader.as_mut().filter(|_| self.block.is_empty()) {
            match reader.next_block().map_err(io::Error::other)? {
                Some(block) => self.block.extend(block),
                None => self.reader = None,
            }
        }
        self.block.read(bytes)
    }
}
