//! The key-value store on ZooKeeper: one persistent node per entry, under a common parent.
//!
//! A node's version restarts when the node is recreated, so the version alone does not identify an
//! entry. Every deletion therefore increments the version of the `deletions` node, and a write that
//! requires a revision also checks that version. Every write also updates the `changes` node. That
//! wakes watchers and yields the write's revision, because all changes of one transaction share a
//! zxid.

use althing_engine_api::Error;
use althing_engine_api::engine::{Condition, Entries, Entry, ListedKey, Page, Write, Written};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::future::{join, join3};
use tokio::time::Instant;
use zookeeper_client::{Client, CreateMode, Error as ZkError, MultiWriteResult, Stat};

use super::ZooKeeper;
use super::ensemble::{REQUEST_TIMEOUT, to_error, with_bounded_concurrency, with_timeout};
use super::nodes::decode;
use super::wait_queues::wait_for_any;

#[async_trait]
#[prove_send_once]
impl Entries for ZooKeeper {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        let path = self.paths.entry(key);
        let read = |client: Client| {
            let path = path.clone();
            async move {
                let (synced, read) = join(client.sync("/"), client.get_data(&path)).await;
                synced?;
                read
            }
        };
        match self.ensemble.read(read).await {
            Ok((value, stat)) => Ok(Some(entry(key.to_owned(), value, &stat))),
            Err(ZkError::NoNode) => Ok(None),
            Err(zk_error) => Err(to_error(zk_error)),
        }
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        let dir = self.paths.entries();
        let read = |client: Client| {
            let dir = dir.clone();
            async move {
                let (synced, names) = join(client.sync("/"), client.list_children(&dir)).await;
                synced?;
                let names = match names {
                    Err(ZkError::NoNode) => Vec::new(),
                    names => names?,
                };
                let keys = names.iter().filter_map(|name| Some((decode(name)?, name)));
                let keys = keys.filter(|(key, _)| key.starts_with(prefix));
                let read = keys.map(|(key, name)| {
                    let path = format!("{dir}/{name}");
                    let client = &client;
                    async move { (key, client.get_data(&path).await) }
                });
                let mut entries = Vec::new();
                for (key, read) in with_bounded_concurrency(read).await {
                    match read {
                        Ok((value, stat)) => entries.push(entry(key, value, &stat)),
                        Err(ZkError::NoNode) => {}
                        Err(zk_error) => return Err(zk_error),
                    }
                }
                entries.sort_by(|a, b| a.key.cmp(&b.key));
                Ok(entries)
            }
        };
        self.ensemble.read(read).await.map_err(to_error)
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        let dir = &self.paths.entries();
        let first = &page.first();
        let read = |client: Client| async move {
            let (synced, names) = join(client.sync("/"), client.list_children(dir)).await;
            synced?;
            let names = match names {
                Err(ZkError::NoNode) => Vec::new(),
                names => names?,
            };
            let keys = names.into_iter().filter_map(|name| Some((decode(&name)?, name)));
            let mut keys: Vec<_> =
                keys.filter(|(key, _)| key.starts_with(page.prefix()) && key >= first).collect();
            keys.sort();
            let mut keys = keys.into_iter().peekable();
            let mut listed = Vec::new();
            // Refills the page if keys were deleted meanwhile: only the last page may be short.
            while listed.len() < page.limit() && keys.peek().is_some() {
                let next: Vec<_> = keys.by_ref().take(page.limit() - listed.len()).collect();
                let stats = next.into_iter().map(|(key, name)| {
                    let path = format!("{dir}/{name}");
                    let client = &client;
                    async move { (key, client.check_stat(&path).await) }
                });
                for (key, stat) in with_bounded_concurrency(stats).await {
                    let found = |it| ListedKey { key, revision: revision(&it), expires: false };
                    listed.extend(stat?.map(found));
                }
            }
            listed.sort_by(|a, b| a.key.cmp(&b.key));
            Ok(listed)
        };
        self.ensemble.read(read).await.map_err(to_error)
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        let client = self
            .ensemble
            .shared_session(Instant::now() + REQUEST_TIMEOUT)
            .await
            .map_err(to_error)?;
        let written = with_timeout(self.write_with_retry(&client, write)).await;
        written.map_err(|zk_error| match zk_error {
            // The session ended, and it is unknown whether the write was applied first.
            ZkError::SessionExpired | ZkError::ClientClosed => to_error(ZkError::ConnectionLoss),
            zk_error => to_error(zk_error),
        })
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let changes = self.paths.change_counter();
            let watch = |client: Client| {
                let changes = changes.clone();
                async move { Ok(client.check_and_watch_stat(&changes).await?.1) }
            };
            let watcher = self.ensemble.read(watch).await.map_err(to_error)?;
            if self.list(prefix).await? == known {
                wait_for_any(vec![watcher]).await;
            }
            Ok(())
        })
    }
}

impl ZooKeeper {
    /// Reads the entry and writes it if it is unchanged. Repeats after a concurrent change.
    async fn write_with_retry(&self, client: &Client, write: &Write) -> Result<Written, ZkError> {
        let path = self.paths.entry(&write.key);
        let deletions = self.paths.deletion_counter();
        loop {
            // The requests are pipelined in this order. The sync makes all acknowledged writes
            // visible, and reading the deletion counter first detects a recreated key.
            let synced = client.sync("/");
            let deletion_counter = client.check_stat(&deletions);
            let found = client.check_stat(&path);
            let (synced, deletion_counter, found) = join3(synced, deletion_counter, found).await;
            synced?;
            let (found, Some(deletion_counter)) = (found?, deletion_counter?) else {
                self.create_parent_and_counters(client).await?;
                continue;
            };
            let revision = found.as_ref().map(revision);
            let holds = match write.condition {
                Condition::Any => true,
                Condition::Absent => revision.is_none(),
                Condition::Revision(expected) => revision == Some(expected),
            };
            if !holds {
                return Ok(Written::Refused);
            }
            if found.is_none() && write.value.is_none() {
                return Ok(Written::Done(0));
            }
            match self.commit(client, write, found.as_ref(), &deletion_counter).await {
                // A concurrent write came first.
                Err(ZkError::NoNode | ZkError::NodeExists | ZkError::BadVersion) => {}
                written => return written.map(Written::Done),
            }
        }
    }

    /// Commits the write if the entry still exists, or is still absent, as `found`. A write that
    /// requires a revision also needs an unchanged entry.
    async fn commit(
        &self,
        client: &Client,
        write: &Write,
        found: Option<&Stat>,
        deletion_counter: &Stat,
    ) -> Result<u64, ZkError> {
        let path = self.paths.entry(&write.key);
        let deletions = self.paths.deletion_counter();
        let mut writer = client.new_multi_writer();
        let is_same = matches!(write.condition, Condition::Revision(_));
        let version = found.map(|stat| stat.version).filter(|_| is_same);
        if is_same {
            writer.add_check_version(&deletions, deletion_counter.version)?;
        }
        match (&write.value, found) {
            (Some(value), Some(_)) => writer.add_set_data(&path, value, version)?,
            (Some(value), None) => {
                writer.add_create(
                    &path,
                    value,
                    &self.ensemble.create_options(CreateMode::Persistent),
                )?;
            }
            (None, _) => {
                writer.add_delete(&path, version)?;
                writer.add_set_data(&deletions, b"", None)?;
            }
        }
        writer.add_set_data(&self.paths.change_counter(), b"", None)?;
        match writer.commit().await?.pop() {
            Some(MultiWriteResult::SetData { stat }) => Ok(revision(&stat)),
            _ => Err(ZkError::UnexpectedError("incomplete response to a multi request".to_owned())),
        }
    }

    /// Creates the parent node of the entries and the two counter nodes.
    async fn create_parent_and_counters(&self, client: &Client) -> Result<(), ZkError> {
        for path in
            [self.paths.entries(), self.paths.change_counter(), self.paths.deletion_counter()]
        {
            client.mkdir(&path, &self.ensemble.create_options(CreateMode::Persistent)).await?;
        }
        Ok(())
    }
}

fn entry(key: String, value: Vec<u8>, stat: &Stat) -> Entry {
    Entry { key, value, revision: revision(stat) }
}

/// Returns the zxid of the node's last write.
fn revision(stat: &Stat) -> u64 {
    stat.mzxid.unsigned_abs()
}
