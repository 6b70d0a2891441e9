//! Backups, from which a new cluster starts. The file is a snapshot, followed by its CRC32C.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::{Path, absolute};

use althing_core::Index;
use althing_state_machine::{Roster, State};
use crc32c::{Crc32cReader, Crc32cWriter};
use tempfile::NamedTempFile;
use tokio::sync::OwnedRwLockReadGuard;
use tokio::task::spawn_blocking;

use crate::runtime::Settings;
use crate::runtime::restore::{RestoreError, create_folder};
use crate::snapshots::with_machine;
use crate::{Config, Error, Replicated, StateMachine};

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
    /// can lack the latest commands.
    ///
    /// # Errors
    /// The machine has failed, or the file cannot be written.
    pub async fn backup_local(&self, file: impl AsRef<Path>) -> Result<(), Error> {
        let state = self.node.host.state.lock().clone();
        let state = state.read_owned().await;
        self.node.host.fault.get().cloned().map_or(Ok(()), Err)?;
        let file = file.as_ref().to_owned();
        let what = format!("cannot write {}", file.display());
        let written = spawn_blocking(move || write(state, &file)).await;
        let written = written.map_err(io::Error::other).flatten();
        written.map_err(|error| Error::input(format!("{what}: {error}")))
    }

    /// Fills the empty folder of a new cluster's founder. Each founder needs the same `file`. The
    /// call blocks.
    ///
    /// # Errors
    /// The file is damaged or of another machine, or the folder is not empty.
    pub fn restore(config: &Config, file: impl AsRef<Path>) -> Result<(), Error> {
        let settings = config.settings()?;
        if !settings.join.is_empty() {
            return Err(Error::input(
                "a restore founds a cluster; use an empty folder, without `join`",
            ));
        }
        let file = file.as_ref();
        restore::<M>(&settings, file)
            .map_err(|error| Error::input(format!("cannot restore {}: {error}", file.display())))
    }
}

fn write<M: StateMachine>(state: OwnedRwLockReadGuard<State<M>>, path: &Path) -> io::Result<()> {
    let path = absolute(path)?;
    let folder = path.parent().unwrap_or(&path);
    let file = NamedTempFile::new_in(folder)?;
    let mut writer = BufWriter::new(Crc32cWriter::new(&file));
    state.save_header(&Roster::default(), &mut writer)?;
    with_machine(state, |it| it.save(&mut writer))?;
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
    State::<M>::load(&mut content()?)?;
    create_folder(settings, length << 32 | u64::from(summed.crc32c()), Index(1), |sink| {
        let mut reader = content()?;
        while !reader.fill_buf()?.is_empty() {
            sink(reader.buffer())?;
            reader.consume(reader.buffer().len());
        }
        Ok(())
    })
}
