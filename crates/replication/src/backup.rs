//! Backups, from which a new cluster starts. The file has a line with the names if there are any,
//! a snapshot, and the CRC32C of both.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::{Path, absolute};
use std::sync::Arc;

use althing_core::{Index, LogId};
use althing_state_machine::State;
use althing_storage::OpenError;
use crc32c::{Crc32cReader, Crc32cWriter};
use tempfile::NamedTempFile;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use crate::applier::command_of;
use crate::factory::Factory;
use crate::runtime::recovery::open_stopped;
use crate::runtime::restore::{RestoreError, create_folder};
use crate::runtime::{Names, Settings};
use crate::snapshots::{self, with_machine};
use crate::{Config, Error, ErrorKind, Replicated, StateMachine};

/// The start of the line with the names.
const NAMES_WORD: &str = "names";

impl<M: StateMachine> Replicated<M> {
    /// Replaces `file` with the state that [`Self::read`] sees, and the IDs of its commands.
    ///
    /// # Errors
    /// See [`Self::read`]. The file cannot be written.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<(), Error> {
        self.read(|_| ()).await?;
        self.backup_local(file).await
    }

    /// Like [`Self::backup`], without a majority, and also on a node that has diverged. The state
    /// can lack the latest commands, which [`Self::backup_stopped`] has.
    ///
    /// # Errors
    /// The machine has failed, or the file cannot be written.
    pub async fn backup_local(&self, file: impl AsRef<Path>) -> Result<(), Error> {
        let state = self.node.host.state.lock().clone();
        let state = state.read_owned().await;
        self.node.host.fault.get().cloned().map_or(Ok(()), Err)?;

        let file = file.as_ref().to_owned();
        let names = self.node.settings.names.clone();
        let written =
            althing_spawn::blocking_task(move || write_backup(state, &names, &file)).await;
        written.map_err(|error| Error::new(ErrorKind::Storage, error))?
    }

    /// Writes the state after the whole log of a stopped node, for when the majority is lost. That
    /// has the answered commands of whose commit the node has not learned, and can have unanswered
    /// ones. Returns the term and the index of the last entry. The call blocks.
    ///
    /// # Errors
    /// The folder is in use or damaged, the machine fails, or the file cannot be written.
    pub fn backup_stopped(
        folder: impl AsRef<Path>,
        file: impl AsRef<Path>,
    ) -> Result<(u64, u64), Error> {
        let folder = folder.as_ref();
        let refused = |why| Error::input(format!("cannot back up {}: {why}", folder.display()));
        let names = names_of_folder::<M>(folder).map_err(refused)?;
        let (state, last) = replay_stopped_node::<M>(folder).map_err(refused)?;

        let state = Arc::new(RwLock::new(state)).try_read_owned().expect("nobody else has it");
        write_backup(state, &names, file.as_ref()).map(|()| (last.ballot.round, last.index.0))
    }

    /// Fills the empty folder of a new cluster's founder. Each founder needs the same `file`. The
    /// call blocks.
    ///
    /// # Errors
    /// The file is damaged, has the name of another machine or cluster, or the folder is not empty.
    pub fn restore(config: &Config, file: impl AsRef<Path>) -> Result<(), Error> {
        let settings = config.clone().join(false).validated_settings::<M>()?;
        let file = file.as_ref();
        restore::<M>(&settings, file).map_err(|error| {
            let kind = match error {
                RestoreError::Write(_) | RestoreError::Open(OpenError::Disk(_)) => {
                    ErrorKind::Storage
                }
                _ => ErrorKind::Input,
            };
            Error::new(kind, format!("cannot restore {}: {error}", file.display()))
        })
    }
}

fn names_of_folder<M: StateMachine>(folder: &Path) -> Result<Names, String> {
    let mut recorded = Settings::new("", folder, Vec::new());
    recorded.load_initial().map_err(|error| error.to_string())?;

    let names = Names { machine: M::NAME.to_owned(), ..recorded.names.clone() };
    if !names.continues(&recorded.names) {
        return Err(format!("it belongs to {}", recorded.names));
    }
    Ok(names)
}

fn replay_stopped_node<M: StateMachine>(folder: &Path) -> Result<(State<M>, LogId), String> {
    let opened = open_stopped(folder).map_err(|error| error.to_string())?;
    let opened = opened.ok_or("it is not the folder of a node")?;
    let factory = Factory::<M>::of_trait();
    let loaded = opened.snapshot.map(|id| snapshots::restore(&factory, &opened.snapshots, id));
    let mut state = loaded.unwrap_or_else(|| factory.empty())?;

    let begin = opened.snapshot.unwrap_or_default();
    let mut last = begin;
    for entry in opened.recovered.entries.iter().filter(|entry| entry.id.index > begin.index) {
        last = entry.id;
        if let Some(proposed) = command_of(entry) {
            state
                .apply(last.index, proposed.command)
                .map_err(|fault| format!("log entry {}: {fault}", last.index))?;
        }
    }

    Ok((state, last))
}

fn write_backup<M: StateMachine>(
    state: OwnedRwLockReadGuard<State<M>>,
    names: &Names,
    path: &Path,
) -> Result<(), Error> {
    write_backup_atomically(state, names, path).map_err(|error| {
        Error::new(ErrorKind::Storage, format!("cannot write {}: {error}", path.display()))
    })
}

fn write_backup_atomically<M: StateMachine>(
    state: OwnedRwLockReadGuard<State<M>>,
    names: &Names,
    path: &Path,
) -> io::Result<()> {
    let path = absolute(path)?;
    let folder = path.parent().unwrap_or(&path);
    let file = NamedTempFile::new_in(folder)?;

    let mut writer = BufWriter::new(Crc32cWriter::new(&file));
    if *names != Names::default() {
        writeln!(writer, "{}", names.after(NAMES_WORD))?;
    }
    state.save_header(&state.roster.without_members(), &mut writer)?;
    with_machine(state, |machine| machine.save(&mut writer))?;

    let checksum = writer.into_inner()?.crc32c();
    file.as_file().write_all(&checksum.to_le_bytes())?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(folder)?.sync_all()
}

fn restore<M: StateMachine>(settings: &Settings, path: &Path) -> Result<(), RestoreError> {
    let file = File::open(path)?;
    let mut stored = [0; 4];
    let length = file.metadata()?.len().saturating_sub(stored.len() as u64);
    let content = || (&file).rewind().map(|()| BufReader::new((&file).take(length)));

    let mut summed = Crc32cReader::new(content()?);
    io::copy(&mut summed, &mut io::sink())?;
    if (&file).read_exact(&mut stored).is_err() || stored != summed.crc32c().to_le_bytes() {
        return Err(io::Error::other("it is damaged, or no backup").into());
    }

    let mut reader = content()?;
    check_names(&settings.names, &read_names(&mut reader)?)?;
    // The machine may use the index as a token, so the new log continues after it.
    let index = Factory::<M>::of_trait().load(&mut reader)?.latest_index().max(Index(1));

    create_folder(settings, length << 32 | u64::from(summed.crc32c()), index, |sink| {
        let mut reader = content()?;
        read_names(&mut reader)?;
        while !reader.fill_buf()?.is_empty() {
            sink(reader.buffer())?;
            reader.consume(reader.buffer().len());
        }
        Ok(())
    })
}

fn read_names(reader: &mut impl BufRead) -> io::Result<Names> {
    let mut line = String::new();
    if reader.fill_buf()?.starts_with(NAMES_WORD.as_bytes()) {
        reader.read_line(&mut line)?;
    }
    Ok(Names::split(line.trim_end()).1)
}

fn check_names(own: &Names, stored: &Names) -> io::Result<()> {
    if !stored.machine.is_empty() && stored.machine != own.machine {
        return Err(io::Error::other(format!("it belongs to {stored}, not to {own}")));
    }
    if own.contradicts(stored) {
        return Err(io::Error::other(format!(
            "it belongs to {stored}; for a copy with another name, restore it without `cluster`, \
             and then open it with that name"
        )));
    }
    Ok(())
}
