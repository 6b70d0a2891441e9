//! Puts an imported node into a data folder, in the place of etcd's files if it has those.

use std::path::{Path, PathBuf};

use althing_etcd_file::{Database, Error, Position};
use althing_node::backup::{Backup, MissingChange};
use althing_node::data_folder::{has_store, nested};

use super::etcd_files::{CHOICE_HINT, NESTED_HINT, unreadable};
use super::layout::{holds_etcd_data, replaced_clusters};
use super::replacement::{LOCK_FILE, Reason, failure, replace_and_keep};
use crate::failure::{Failure, Kind};
use crate::output::printable;

/// The state of etcd's files in a folder that is about to get Althing's data.
#[derive(Debug)]
pub(crate) struct Handover {
    data: PathBuf,
    position: Position,
}

impl Handover {
    /// Call this before reading the source, so that a write during the import counts as later.
    pub(crate) fn begin(data: &Path) -> Result<Self, Failure> {
        Self::require_room(data)?;
        let position = match holds_etcd_data(data) {
            true => Position::of(data).map_err(|error| unreadable(data, &error))?,
            false => Position::default(),
        };
        Ok(Self { data: data.to_owned(), position })
    }

    /// Fails if the folder has a node, or files that are not etcd's.
    pub(crate) fn require_room(data: &Path) -> Result<(), Failure> {
        let not_empty = Failure::new(Kind::Other, "the data folder is not empty");
        if holds_etcd_data(data) && althing_node::has_data(data) {
            return Err(not_empty
                .cause(format!("{} holds an earlier import beside etcd's data", data.display()))
                .hint(if has_store(data) { CHOICE_HINT } else { NESTED_HINT }));
        }
        if has_store(&nested(data)) {
            return Err(not_empty
                .cause(format!("{} has the data of a node", data.display()))
                .hint("rename `member` in it, or choose a new or empty folder with --data"));
        }

        let mut paths = data.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        let Some(file) = paths.find(|path| path.is_file() && !path.ends_with(LOCK_FILE)) else {
            return Ok(());
        };
        Err(not_empty
            .cause(format!("it has the file {}", file.display()))
            .hint("move its files away, or choose a new or empty folder with --data"))
    }

    /// Fails if `backup`, which came from `source`, lacks a change that etcd has in this folder.
    pub(crate) fn reject_older_source(
        &self,
        source: &Path,
        backup: &Backup,
    ) -> Result<(), Failure> {
        let real = |path: &Path| path.canonicalize().ok();
        if !holds_etcd_data(&self.data) || real(source) == real(&self.data) {
            return Ok(());
        }
        let cause = match backup.missing_change_of(&self.data) {
            Ok(None) => return Ok(()),
            Err(Error::NotADataFolder) if self.position == Position::default() => return Ok(()),
            Err(error) => return Err(unreadable(&self.data, &error)),
            Ok(Some(MissingChange::Key(key))) => {
                format!("they differ at the key `{}`", printable(key.as_bytes()))
            }
            Ok(Some(MissingChange::Auth)) => {
                "they differ in users, roles, or whether authentication is enabled".to_owned()
            }
            Ok(Some(MissingChange::OnlyInLog)) => {
                "etcd's log ends with a change to users or roles that cannot be compared".to_owned()
            }
            Ok(Some(MissingChange::Compacted(revision))) => format!(
                "they cannot be compared: the folder ends at revision {revision}, which the source \
                 has compacted"
            ),
        };
        let folder = self.data.display();
        let message =
            format!("the source may be older than etcd's data in {folder}, or of another cluster");
        Err(Failure::new(Kind::Other, message).cause(cause).hint(
            "stop etcd's clients and save a new snapshot; to drop the later writes, or if this \
             member was behind the others, move `member` out of the folder",
        ))
    }

    /// Fails if an import could not compare its source with etcd's log. It works while etcd runs.
    pub(crate) fn require_log(data: &Path) -> Result<(), Failure> {
        match holds_etcd_data(data) && !data.join("member/wal").exists() {
            true => Err(unreadable(data, &Error::NoLog)),
            false => Ok(()),
        }
    }

    /// Like [`Self::begin`], but returns `None` unless the folder is that of a stopped etcd.
    pub(crate) fn of_stopped_etcd(data: &Path) -> Result<Option<Self>, Failure> {
        Database::open_folder_unchecked(data).is_ok().then(|| Self::begin(data)).transpose()
    }

    /// Returns the peer URLs of the cluster of which etcd was a member here, if they are known.
    pub(crate) fn etcd_peer_urls(&self) -> Vec<String> {
        let database = Database::open_folder_unchecked(&self.data);
        database.and_then(|it| it.peer_urls()).unwrap_or_default()
    }

    /// Returns the size of the cluster of which etcd was a member here, or zero if it is unknown.
    pub(crate) fn etcd_member_count(&self) -> usize {
        Database::open_folder_unchecked(&self.data).and_then(|it| it.member_count()).unwrap_or(0)
    }

    /// Calls `write` with a folder for the node's files. Returns its result, and where etcd's files
    /// have gone.
    pub(crate) fn finish<T>(
        self,
        write: impl FnOnce(PathBuf) -> Result<T, Failure>,
    ) -> Result<(T, Option<PathBuf>), Failure> {
        let Self { data, position } = &self;
        replace_and_keep(data, Reason::Import, |new| {
            // The folder is locked only now.
            Self::require_room(data)?;
            let is_outdated = holds_etcd_data(data)
                && position.is_outdated(data).map_err(|error| unreadable(data, &error))?;
            if is_outdated {
                let message = format!("etcd has written to {} meanwhile", data.display());
                return Err(Failure::new(Kind::Other, message)
                    .hint("keep etcd stopped, and import a new snapshot"));
            }

            let written = write(new.clone())?;
            replaced_clusters(data).save(&new).map_err(|error| failure(data, &error))?;
            Ok(written)
        })
    }
}
