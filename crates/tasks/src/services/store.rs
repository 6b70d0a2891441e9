//! Keeps the records as keys. A finished one moves to the archive, so the others are cheap to list.
//!
//! An engine changes one key at a time, so three rules make the move safe:
//!
//! - The archive gets a record before its open key is deleted. A reader looks in the other order.
//! - The archive has the last word. An open key beside it is a leftover, or a repeated submission.
//! - Forgetting leaves an empty value in the archive, on which a late move fails.

use std::sync::Arc;
use std::time::Duration;

use althing_client::kv::Write;
use althing_client::{Client, Kv};
use althing_engine_api::Error;
use althing_engine_api::engine::{Condition, Engine, Entry, Page, Written, check_name};
use futures_util::future::try_join_all;

use super::bodies::BODIES_PREFIX;
use super::record::{FORMAT, Record, unix_time};
use crate::batcher::Batcher;

/// The start of the keys of unfinished transactions, and the name of the coordinators' election.
pub(super) const OPEN_PREFIX: &str = "althing-transactions/";
pub(super) const ARCHIVE_PREFIX: &str = "althing/saga-archive/";
/// Each key continues with a Unix time, and lists IDs that have entered the archive then.
const END_TIMES_PREFIX: &str = "althing/saga-ends/";
/// The number of such keys that one request lists.
const END_TIMES_PAGE_SIZE: usize = 20;
const ARCHIVE_BATCH_LINGER: Duration = Duration::from_millis(20);

pub(super) struct Store {
    pub(super) kv: Kv,
    reads: Batcher<String, Option<Entry>>,
    changes: Batcher<Write, Written>,
    /// A full engine refuses new keys, which must not fail the changes of others.
    creations: Batcher<Write, Written>,
    moves: Batcher<ArchiveMove, Written>,
}

pub(super) struct StoredRecord {
    pub(super) record: Record,
    /// The revision of the open key, if that exists.
    revision: Option<u64>,
    archive: ArchiveEntry,
    has_bodies_apart: bool,
}

/// What the archive holds under the ID.
enum ArchiveEntry {
    Has(u64),
    /// It has no record. A write under this condition fails if that has changed.
    Lacks(Condition),
}

struct ArchiveMove {
    write: Write,
    ended: u64,
}

impl Store {
    pub(super) fn new(client: &Client) -> Self {
        let engine = client.engine();
        Self {
            kv: client.kv(),
            reads: Batcher::new(engine, read_each),
            changes: Batcher::new(engine, write_each),
            creations: Batcher::new(engine, write_each),
            moves: Batcher::new(engine, write_archive_batch).with_linger(ARCHIVE_BATCH_LINGER),
        }
    }

    pub(super) async fn load(&self, id: &str) -> Result<Option<StoredRecord>, Error> {
        let mut seen = Condition::Absent;
        let mut has_missed_bodies = false;
        loop {
            let open = self.read(OPEN_PREFIX, id).await?;
            let revision = open.as_ref().map(|entry| entry.revision);
            let (archive, entry) = match self.read(ARCHIVE_PREFIX, id).await? {
                None => (ArchiveEntry::Lacks(Condition::Absent), open),
                Some(archived) if !archived.value.is_empty() => {
                    (ArchiveEntry::Has(archived.revision), Some(archived))
                }
                Some(tombstone) if seen == Condition::Revision(tombstone.revision) => {
                    (ArchiveEntry::Lacks(seen), open)
                }
                // The open key could be the very record that was forgotten, so it is read again.
                Some(tombstone) => {
                    seen = Condition::Revision(tombstone.revision);
                    continue;
                }
            };

            let Some(entry) = entry else { return Ok(None) };
            let mut record = Record::decode(id, &entry.value)?;
            let has_bodies_apart = record.lacks_bodies();
            if has_bodies_apart {
                let bodies = self.read(BODIES_PREFIX, &record.transaction_header_value(id)).await?;
                // The record can have moved to the archive meanwhile.
                if bodies.is_none() && !std::mem::replace(&mut has_missed_bodies, true) {
                    continue;
                }
                record.restore_bodies(id, bodies.as_ref().map(|entry| &*entry.value))?;
            }
            return Ok(Some(StoredRecord { record, revision, archive, has_bodies_apart }));
        }
    }

    /// Like [`Self::load`], in one round trip. Only a record that existed before this call can be
    /// trusted not to be a repeated submission, such as one that a message names.
    pub(super) async fn load_existing(&self, id: &str) -> Result<Option<StoredRecord>, Error> {
        let (Some(open), None) =
            tokio::try_join!(self.read(OPEN_PREFIX, id), self.read(ARCHIVE_PREFIX, id))?
        else {
            return Box::pin(self.load(id)).await;
        };

        let record = Record::decode(id, &open.value)?;
        if record.lacks_bodies() {
            return Box::pin(self.load(id)).await;
        }
        Ok(Some(StoredRecord::open(record, open.revision, Condition::Absent)))
    }

    /// Stores a new record, and then runs `wake`. Returns `None` if the ID has a record, which can
    /// be in the archive.
    pub(super) async fn create(
        &self,
        id: &str,
        record: &Record,
        wake: impl Future<Output = ()>,
    ) -> Result<Option<StoredRecord>, Error> {
        let value = record.encode_checked()?;
        let write = Write::put(format!("{OPEN_PREFIX}{id}"), &value).if_absent();
        let Written::Done(revision) = self.creations.submit(write, value.len()).await? else {
            return Ok(None);
        };

        let (archived, ()) = tokio::join!(self.read(ARCHIVE_PREFIX, id), wake);
        let vacancy = match archived? {
            None => Condition::Absent,
            Some(tombstone) if tombstone.value.is_empty() => {
                Condition::Revision(tombstone.revision)
            }
            Some(_) => return self.delete(OPEN_PREFIX, id, revision).await.map(|()| None),
        };
        Ok(Some(StoredRecord::open(record.clone(), revision, vacancy)))
    }

    /// Writes an open record, and returns its new revision, or `None` after another's change.
    pub(super) async fn save(&self, id: &str, stored: &StoredRecord) -> Result<Option<u64>, Error> {
        let Some(revision) = stored.revision else { return Ok(None) };
        let record = &stored.record;
        let value =
            if stored.has_bodies_apart { record.encode_without_bodies() } else { record.encode() };

        let write = Write::put(format!("{OPEN_PREFIX}{id}"), &value).if_revision(revision);
        Ok(match self.changes.submit(write, value.len()).await? {
            Written::Done(revision) => Some(revision),
            Written::Refused => None,
        })
    }

    /// Stores large bodies [apart](super::bodies), if further writes of the record follow.
    pub(super) async fn set_bodies_apart(&self, id: &str, stored: &mut StoredRecord) {
        let record = &stored.record;
        if stored.has_bodies_apart || !record.has_large_bodies() || record.ended.is_some() {
            return;
        }

        // A failover can lose the copy and keep the record. One that is older than the stored
        // record can only be lost with that.
        let name = record.transaction_header_value(id);
        if record.has_copied_bodies && matches!(self.read(BODIES_PREFIX, &name).await, Ok(Some(_)))
        {
            stored.has_bodies_apart = true;
            return;
        }

        let value = record.encode_bodies();
        let write = Write::put(bodies_key(id, record), &value);
        // They can stay where they are, as on a full engine.
        stored.record.has_copied_bodies = self.creations.submit(write, value.len()).await.is_ok();
    }

    /// Deletes the open key of a finished record, and its bodies.
    pub(super) async fn delete_open(&self, id: &str, stored: &StoredRecord) -> Result<(), Error> {
        let Some(revision) = stored.revision else { return Ok(()) };
        if stored.record.has_large_bodies() {
            self.changes.submit(Write::delete(bodies_key(id, &stored.record)), 0).await?;
        }
        self.delete(OPEN_PREFIX, id, revision).await
    }

    /// Moves a finished record. Returns its revision in the archive, or `None` after another's
    /// change.
    pub(super) async fn archive(
        &self,
        id: &str,
        stored: &StoredRecord,
    ) -> Result<Option<u64>, Error> {
        let written = match stored.archive {
            ArchiveEntry::Has(revision) => Written::Done(revision),
            ArchiveEntry::Lacks(condition) => {
                let value = stored.record.encode();
                let write =
                    Write { condition, ..Write::put(format!("{ARCHIVE_PREFIX}{id}"), &value) };
                let ended = stored.record.ended.unwrap_or_default();
                self.moves.submit(ArchiveMove { write, ended }, value.len()).await?
            }
        };

        let Written::Done(archived) = written else { return Ok(None) };
        self.delete_open(id, stored).await?;
        Ok(Some(archived))
    }

    /// Deletes a finished record. Returns `false` after another's change.
    pub(super) async fn forget(&self, id: &str, stored: &StoredRecord) -> Result<bool, Error> {
        let Some(revision) = self.archive(id, stored).await? else { return Ok(false) };
        let write = Write::put(format!("{ARCHIVE_PREFIX}{id}"), "").if_revision(revision);
        Ok(self.changes.submit(write, 0).await? != Written::Refused)
    }

    /// Deletes some archived records that are older than `retention`. Returns whether it found any.
    pub(super) async fn prune(&self, retention: Duration) -> Result<bool, Error> {
        let limit = unix_time().saturating_sub(retention).as_secs();
        let mut lists =
            self.kv.list_names(END_TIMES_PREFIX, &Page::new("", END_TIMES_PAGE_SIZE)).await?;
        lists.retain(|(name, _)| *name < sortable_time(limit));
        try_join_all(lists.iter().map(|(name, _)| self.prune_end_time_list(name, limit))).await?;
        Ok(!lists.is_empty())
    }

    async fn read(&self, root: &str, id: &str) -> Result<Option<Entry>, Error> {
        let key = format!("{root}{id}");
        check_name("key", &key)?;
        self.reads.submit(key, 0).await
    }

    async fn delete(&self, root: &str, id: &str, revision: u64) -> Result<(), Error> {
        let write = Write::delete(format!("{root}{id}")).if_revision(revision);
        self.changes.submit(write, 0).await.map(drop)
    }

    async fn prune_end_time_list(&self, name: &str, limit: u64) -> Result<(), Error> {
        let Some(list) = self.read(END_TIMES_PREFIX, name).await? else { return Ok(()) };
        let ids = String::from_utf8_lossy(&list.value);
        try_join_all(ids.lines().map(|id| self.prune_record(id, limit))).await?;
        self.delete(END_TIMES_PREFIX, name, list.revision).await
    }

    async fn prune_record(&self, id: &str, limit: u64) -> Result<(), Error> {
        let Some(entry) = self.read(ARCHIVE_PREFIX, id).await? else { return Ok(()) };
        // A later transaction with this ID is in a later list.
        FORMAT.check_json(id, &entry.value)?;
        let record = Record::decode(id, &entry.value).ok();
        if record.as_ref().is_some_and(|record| record.ended >= Some(limit)) {
            return Ok(());
        }

        // A record of format 1 can be in the archive without them.
        if let Some(record) = record.filter(Record::lacks_bodies) {
            self.changes.submit(Write::delete(bodies_key(id, &record)), 0).await?;
        }
        self.delete(ARCHIVE_PREFIX, id, entry.revision).await
    }
}

impl StoredRecord {
    const fn open(record: Record, revision: u64, vacancy: Condition) -> Self {
        let archive = ArchiveEntry::Lacks(vacancy);
        Self { record, revision: Some(revision), archive, has_bodies_apart: false }
    }

    pub(super) const fn revision(&self) -> Option<u64> {
        self.revision
    }

    pub(super) const fn is_archived(&self) -> bool {
        matches!(self.archive, ArchiveEntry::Has(_))
    }

    pub(super) const fn set_revision(&mut self, revision: u64) {
        self.revision = Some(revision);
    }
}

async fn read_each(
    engine: Arc<dyn Engine>,
    keys: Vec<String>,
) -> Vec<Result<Option<Entry>, Error>> {
    engine.read_each(&keys).await
}

async fn write_each(engine: Arc<dyn Engine>, writes: Vec<Write>) -> Vec<Result<Written, Error>> {
    engine.write_each(&writes).await
}

/// Lists the IDs first, so that no crash leaves a record that is never pruned.
async fn write_archive_batch(
    engine: Arc<dyn Engine>,
    moves: Vec<ArchiveMove>,
) -> Vec<Result<Written, Error>> {
    let time = moves.iter().map(|one| one.ended).fold(unix_time().as_secs(), u64::max);
    let key = format!("{END_TIMES_PREFIX}{}.{:016x}", sortable_time(time), rand::random::<u64>());
    let ids =
        Vec::from_iter(moves.iter().map(|one| &one.write.key[ARCHIVE_PREFIX.len()..])).join("\n");
    if let Err(error) = engine.write(&Write::put(key, ids)).await {
        return vec![Err(error); moves.len()];
    }
    write_each(engine, moves.into_iter().map(|one| one.write).collect()).await
}

fn bodies_key(id: &str, record: &Record) -> String {
    format!("{BODIES_PREFIX}{}", record.transaction_header_value(id))
}

fn sortable_time(seconds: u64) -> String {
    format!("{seconds:012}")
}
