//! Tells whether a backup holds everything that the data folder of an etcd member holds.
//!
//! Revisions alone cannot tell: another cluster has them too, and a change of users has none. So
//! this compares the contents at the last revision that both have.

use std::path::Path;

use althing_core::Index;
use althing_etcd_file::{Database, Error, LoggedChange};
use althing_keyspace::{AuthState, Command, Key, KeyValue, Keyspace, Range};

use super::Backup;
use crate::client::convert;

/// What etcd's data folder has, or may have, that a backup lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingChange {
    /// A put or a delete of this key.
    Key(Key),
    /// A change to users or roles, or to whether authentication is enabled.
    Auth,
    /// A change that only the log has, and that cannot be replayed.
    OnlyInLog,
    /// The backup is compacted beyond this revision, at which the folder ends.
    Compacted(i64),
}

impl Backup {
    /// Compares this backup with the database and the log of a stopped etcd member. The folder may
    /// be behind the backup. It may be ahead only by leases, their expiry, and compactions.
    ///
    /// # Errors
    /// The folder is not etcd's, is unreadable or damaged, or etcd is running.
    pub fn missing_change_of(&self, folder: &Path) -> Result<Option<MissingChange>, Error> {
        let database = Database::open_folder_unchecked(folder)?;
        let mut etcd = database.load()?.keyspace;
        let mut is_auth_enabled = etcd.snapshot().auth().is_enabled();
        for change in database.later_changes(folder)? {
            let command = match change {
                LoggedChange::Put(put) => Some(Command::Put(convert::put(put))),
                LoggedChange::Delete(it) => Some(Command::DeleteRange(convert::delete_range(it))),
                LoggedChange::Txn(txn) => convert::txn(txn).ok().map(Command::of_txn),
                LoggedChange::GrantLease(it) => {
                    Some(Command::LeaseGrant { id: it.id, ttl: it.ttl })
                }
                LoggedChange::RevokeLease(id) => Some(Command::LeaseRevoke { id }),
                LoggedChange::SetAuthEnabled(is_enabled) => {
                    is_auth_enabled = is_enabled;
                    continue;
                }
                LoggedChange::Other => None,
            };
            let Some(command) = command else { return Ok(Some(MissingChange::OnlyInLog)) };
            // etcd has rejected the same requests.
            let _ = etcd.apply_command(Index(etcd.applied().0 + 1), command);
        }
        let ours = self.keyspace.snapshot();
        let theirs = etcd.snapshot();
        if ours.auth().is_enabled() != is_auth_enabled
            || !has_same_users(ours.auth(), theirs.auth())
        {
            return Ok(Some(MissingChange::Auth));
        }
        Ok(missing_write(&self.keyspace, &etcd))
    }
}

fn has_same_users(ours: &AuthState, theirs: &AuthState) -> bool {
    ours.all_roles().eq(theirs.all_roles())
        && ours.user_names().eq(theirs.user_names())
        && ours.all_users().zip(theirs.all_users()).all(|((_, ours), (_, theirs))| {
            ours.password() == theirs.password() && ours.roles().eq(theirs.roles())
        })
}

fn missing_write(backup: &Keyspace, etcd: &Keyspace) -> Option<MissingChange> {
    let ours = backup.snapshot();
    let theirs = etcd.snapshot();
    let revision = etcd.revision();
    let key = if revision == 1 {
        // etcd has never had a key.
        None
    } else if revision < backup.revision() {
        let key = "\0".into();
        let range_end = "\0".into();
        let Ok(then) = backup.range(&Range { key, range_end, revision, ..Range::default() }) else {
            return Some(MissingChange::Compacted(revision));
        };
        first_difference(then.kvs.into_iter(), theirs.current(), |_| false)
    } else {
        let has_expired = |pair: &KeyValue| pair.lease != 0 && etcd.lease(pair.lease).is_none();
        // A key that was put and deleted again shows only in the history.
        let later_put = || {
            let writes = theirs.writes();
            let mut puts = writes.iter().filter(|write| !write.is_delete);
            puts.find(|put| put.kv.mod_revision > ours.revision()).map(|put| put.kv.key)
        };
        first_difference(ours.current(), theirs.current(), has_expired).or_else(later_put)
    };
    key.map(MissingChange::Key)
}

/// Compares two lists in key order. `theirs` may lack the pairs for which `may_lack` holds.
fn first_difference(
    ours: impl Iterator<Item = KeyValue>,
    theirs: impl Iterator<Item = KeyValue>,
    may_lack: impl Fn(&KeyValue) -> bool,
) -> Option<Key> {
    let mut theirs = theirs.peekable();
    for pair in ours {
        match theirs.next_if(|other| other.key <= pair.key) {
            // An import takes a key off a lease that is missing.
            Some(other) if other != (KeyValue { lease: other.lease, ..pair.clone() }) => {
                return Some(other.key);
            }
            None if !may_lack(&pair) => return Some(pair.key),
            _ => {}
        }
    }
    theirs.next().map(|other| other.key)
}
