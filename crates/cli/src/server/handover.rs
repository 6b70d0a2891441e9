//! Records how far etcd's `member` folder had come when Althing's data was put beside it, and
//! refuses to serve that data if etcd has gone on since, or `member` was replaced.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use althing_etcd_file::{Database, Error, Position, Restored};
use althing_node::backup::{Backup, MissingChange};
use althing_node::data_folder::{has_store, nested};
use serde_json::{Value, json};

use super::replacement::lock_file;
use crate::failure::{Failure, Kind};
use crate::output::{printable, warn};

pub(super) const FILE: &str = "etcd-position.json";
/// The file that every import and restore of every version writes.
const ORIGIN_FILE: &str = "origin";

/// What to do with a folder in which both programs have data.
const CHOICE_HINT: &str = "stop all members. To continue with etcd's data, move every file beside \
                           `member` out of the folder on each, and import a new snapshot. To \
                           continue with Althing's, move `member` out of the folder";

const NESTED_HINT: &str = "to continue with Althing's data, move member/snap and member/wal out of \
                           the folder; to continue with etcd's, move member/althing out";

/// The state of etcd's files in a folder that is about to get Althing's data.
#[derive(Debug)]
pub(crate) struct Handover {
    data: PathBuf,
    position: Position,
}

impl Handover {
    /// Call this before reading the source, so that a write during the import counts as later.
    pub(crate) fn begin(data: &Path) -> Result<Self, Failure> {
        Self::reject_earlier_import(data)?;
        let position = match holds_etcd_data(data) {
            true => Position::of(data).map_err(|error| unreadable(data, &error))?,
            false => Position::default(),
        };
        Ok(Self { data: data.to_owned(), position })
    }

    /// Fails if both programs have data in the folder.
    pub(crate) fn reject_earlier_import(data: &Path) -> Result<(), Failure> {
        if holds_etcd_data(data) && althing_node::has_data(data) {
            return Err(Failure::new(Kind::Other, "the data folder is not empty")
                .cause(format!("{} holds an earlier import beside etcd's data", data.display()))
                .hint(if has_store(data) { CHOICE_HINT } else { NESTED_HINT }));
        }
        Ok(())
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

    /// Writes the record, after Althing's data.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        let Position { index, checksum } = self.position;
        let path = self.data.join(FILE);
        let write = || {
            let partial = path.with_extension("partial");
            let mut file = File::create(&partial)?;
            writeln!(file, "{}", json!({ "index": index, "checksum": checksum }))?;
            file.sync_all()?;
            fs::rename(partial, &path)?;
            File::open(&self.data)?.sync_all()
        };
        write().map_err(|error| {
            Failure::new(Kind::Other, format!("cannot write {}", path.display()))
                .cause(error)
                .hint("free disk space, remove the files that were written, and try again")
        })
    }
}

/// Returns whether etcd has run on the folder.
pub(crate) fn holds_etcd_data(data: &Path) -> bool {
    let log = data.join("member/wal");
    // An empty one beside Althing's files only keeps older versions from starting without them.
    let is_guard = nested(data).exists() && log.read_dir().is_ok_and(|mut it| it.next().is_none());
    data.join("member/snap/db").exists() || log.exists() && !is_guard
}

/// Makes `member` whole if `etcdutl` has restored its log into another folder.
pub(crate) fn link_log_of_restore(data: &Path, log: &Path) -> Result<(), Failure> {
    let place = data.join("member/wal");
    if snapshot_of_restore(data).is_none() || place.exists() || !log.exists() {
        return Ok(());
    }
    let linked = log.canonicalize().and_then(|log| symlink(log, place));
    linked.map_err(|error| unreadable(data, &error.into()))
}

/// Returns the restore by `etcdutl` that has arrived since a node last ran on the folder.
pub(crate) fn new_restore(data: &Path) -> Result<Option<Restored>, Failure> {
    let Some((_, file)) = snapshot_of_restore(data) else { return Ok(None) };
    let Some(restored) = Restored::read(data).map_err(|error| unreadable(data, &error))? else {
        return Ok(None);
    };
    let Ok(started) = lock_file(data).metadata() else {
        return Ok((!althing_node::has_data(data)).then_some(restored));
    };
    let changed = |it: &Metadata| (it.ctime(), it.ctime_nsec());
    let written = |it: &Metadata| (it.mtime(), it.mtime_nsec());
    // A move changes the status time, and so does a new owner of the whole volume.
    let was_moved_in = changed(&started) == written(&started)
        && data.join("member").metadata().is_ok_and(|it| changed(&it) > written(&started));
    let is_newer = was_moved_in || file.metadata().is_ok_and(|it| written(&it) > written(&started));
    Ok((is_newer || !althing_node::has_data(data)).then_some(restored))
}

/// Returns whether the node was imported from this very `member`. A copy has new times.
pub(crate) fn is_imported_from(data: &Path, backup: &Backup) -> bool {
    let is_same_log = |it: Position| Position::of(data).is_ok_and(|now| now == it);
    recorded_position(data).is_ok_and(|it| it.is_none_or(is_same_log))
        && has_store(data)
        && backup.is_origin_of(data)
}

/// Fails if etcd has changed its data in a folder that also holds Althing's.
pub(super) fn reject_outdated_import(data: &Path) -> Result<(), Failure> {
    let folder = data.display();
    let failed = |error: io::Error| unreadable(data, &error.into());
    if !has_store(data) {
        return Err(Failure::new(
            Kind::Removed,
            format!("{folder} has data of etcd that was not imported"),
        )
        .cause("this node would serve its own data, and ignore etcd's")
        .hint(NESTED_HINT));
    }
    let recorded = recorded_position(data).map_err(failed)?;
    if has_unknown_member(data, recorded).map_err(failed)? {
        let message = format!("{folder} has a `member` folder of etcd that was not imported");
        return Err(Failure::new(Kind::Removed, message)
            .cause("this node would serve its own data, and ignore a restored backup")
            .hint(
                "stop all members. To continue with the backup, move every file beside `member` \
                 out of the folder on each, and run `althing import` with the backup. To continue \
                 with Althing's data, move `member` out of the folder",
            ));
    }
    let Some(position) = recorded else {
        warn(&format!(
            "cannot tell whether etcd has run on {folder} after the import; if it has, this node \
             lacks etcd's later writes, and otherwise you can move `member` out of the folder"
        ));
        return Ok(());
    };
    if position.is_outdated(data).map_err(|error| unreadable(data, &error))? {
        return Err(Failure::new(
            Kind::Removed,
            format!("etcd has written to {folder} after the import"),
        )
        .cause("this node would serve data that lacks those writes")
        .hint(CHOICE_HINT));
    }
    Ok(())
}

/// Whether Althing's data does not come from an import, or `etcdutl` has restored `member` since.
fn has_unknown_member(data: &Path, recorded: Option<Position>) -> io::Result<bool> {
    let imported_at = match data.join(ORIGIN_FILE).metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(recorded.is_none()),
        origin => origin?.modified()?,
    };
    let Some((index, file)) = snapshot_of_restore(data) else { return Ok(false) };
    Ok(match recorded {
        Some(position) if position == Position::default() => true,
        // The comparison of the logs decides.
        Some(position) if position.index > index => false,
        // Each restore writes the same log, whatever the backup holds.
        _ => file.metadata()?.modified()? > imported_at,
    })
}

/// Returns the index and path of the Raft snapshot that a restore writes. Only that has term 1.
fn snapshot_of_restore(data: &Path) -> Option<(u64, PathBuf)> {
    data.join("member/snap").read_dir().ok()?.flatten().find_map(|file| {
        let name = file.file_name();
        let index = name.to_str()?.strip_prefix("0000000000000001-")?.strip_suffix(".snap")?;
        Some((u64::from_str_radix(index, 16).ok()?, file.path()))
    })
}

/// Returns `None` for an import by a version that kept no record.
fn recorded_position(data: &Path) -> io::Result<Option<Position>> {
    let bytes = match fs::read(data.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let parse = |record: Value| {
        let checksum = record["checksum"].as_u64()?.try_into().ok()?;
        Some(Position { index: record["index"].as_u64()?, checksum })
    };
    let position = serde_json::from_slice(&bytes).ok().and_then(parse);
    position.map(Some).ok_or_else(|| io::Error::other(format!("{FILE} is damaged")))
}

fn unreadable(data: &Path, error: &Error) -> Failure {
    let hint = match error {
        Error::InUse => "stop etcd",
        _ if has_store(&nested(data)) => NESTED_HINT,
        Error::NoLog => {
            "if etcd has --wal-dir, make member/wal a symbolic link to that folder; if a restore \
             was interrupted or etcd's data is not needed, move `member` out of the folder"
        }
        _ => "check the permissions; if etcd's data is not needed, move `member` out of the folder",
    };
    let message = format!("cannot check etcd's data in {}", data.display());
    Failure::new(Kind::Other, message).cause(error).hint(hint)
}
