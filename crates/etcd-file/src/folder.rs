//! Opens the database in etcd's data folder, and checks that it holds all changes of the log.
//!
//! etcd acknowledges a change when its log has it, and commits its database up to 100 ms later.
//! After a crash the database alone therefore lacks acknowledged changes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use crate::log::{Effect, Item, Log, LoggedChange, numbered_files};
use crate::{Database, Error};

impl Database {
    /// Opens the database of a stopped member. Changes nothing in `folder`.
    ///
    /// # Errors
    /// The folder is not etcd's, etcd is running, or the database is behind the log.
    pub fn open_folder(folder: &Path) -> Result<Self, Error> {
        let database = Self::open_folder_unchecked(folder)?;
        let applied = database.applied_index()?;
        // A snapshot from the leader is named after its index until it replaces the database.
        let received = numbered_files(&folder.join("member/snap"), ".snap.db")?;
        if received.iter().any(|(index, _)| *index > applied) {
            return Err(Error::BehindLog(applied + 1));
        }
        let log = Log::open(folder)?.ok_or(Error::NoLog)?;
        match database.first_missing_change(&changes_after(applied, &log)?)? {
            Some(index) => Err(Error::BehindLog(index)),
            None => Ok(database),
        }
    }

    /// Like [`Self::open_folder`], but the database may be behind the log.
    ///
    /// # Errors
    /// The folder is not etcd's, or etcd is running.
    pub fn open_folder_unchecked(folder: &Path) -> Result<Self, Error> {
        Self::open_unverified(File::open(folder.join("member/snap/db")).map_err(|error| {
            match error.kind() {
                io::ErrorKind::NotFound => Error::NotADataFolder,
                _ => error.into(),
            }
        })?)
    }

    /// Returns the changes in the log of `folder` that this database, its own, may lack.
    ///
    /// # Errors
    /// The database or the log is unreadable or missing.
    pub fn later_changes(&self, folder: &Path) -> Result<Vec<LoggedChange>, Error> {
        let log = Log::open(folder)?.ok_or(Error::NoLog)?;
        Ok(changes_after(self.applied_index()?, &log)?.iter().filter_map(Item::change).collect())
    }

    /// Returns the index of the first change that the database does not show. etcd 3.4 applies
    /// some changes without recording their index, so the index alone would refuse good folders.
    fn first_missing_change(&self, changes: &[Item]) -> Result<Option<u64>, Error> {
        let leases: BTreeSet<i64> = self.leases()?.iter().map(|lease| lease.id).collect();
        let compacted = self.compacted_revision()?;
        let is_auth_enabled = self.is_auth_enabled()?;
        let mut revoked_later = BTreeSet::new();
        let mut first = None;
        for Item { index, effect, .. } in changes.iter().rev() {
            let is_shown = match *effect {
                Effect::Nothing | Effect::Snapshot => true,
                Effect::GrantLease(id) => leases.contains(&id) || revoked_later.contains(&id),
                Effect::RevokeLease(id) => {
                    revoked_later.insert(id);
                    !leases.contains(&id)
                }
                Effect::Compact(revision) => revision <= compacted.unwrap_or(0),
                Effect::SetAuthEnabled(is_enabled) => is_enabled == is_auth_enabled,
                Effect::Write => false,
            };
            if !is_shown {
                first = Some(*index);
            }
        }
        Ok(first)
    }
}

/// Returns the entries after `applied` that change the store, by index.
fn changes_after(applied: u64, log: &Log) -> io::Result<Vec<Item>> {
    let mut changes: Vec<Item> = Vec::new();
    log.visit_from(applied, |item| {
        if item.effect == Effect::Snapshot {
            return;
        }
        // An entry replaces the earlier ones from its index on.
        changes.truncate(changes.partition_point(|earlier| earlier.index < item.index));
        if item.index > applied && item.effect != Effect::Nothing {
            changes.push(item);
        }
    })?;
    Ok(changes)
}
