//! The wait queue behind the Lock and Election services.
//!
//! A queue entry is a key below the queue's name, attached to the client's lease. The entry with
//! the lowest create revision is first. Every other entry watches only its predecessor, so a
//! release wakes one waiter. This is ZooKeeper's lock recipe, which etcd also uses. The create
//! revision is the fencing token: it increases with each new entry.

use std::sync::Arc;
use std::time::Duration;

use CompareTarget::{CreateRevision, ModRevision};
use RequestError::{NoLeader, Overloaded, TimedOut};
use althing_keyspace::{
    Command, Compare, CompareResult, CompareTarget, DeleteRange, Key, KeyRange, KeyValue,
    Operation, OperationReply, Principal, Put, Range, Reply, SortOrder, SortTarget, Txn, TxnReply,
    Value,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::Api;
use crate::handle::RequestError;
use crate::watches::{Mailbox, Subscription};

/// TTL of the lease that is granted if a request has none, in seconds. The value is etcd's.
const DEFAULT_LEASE_SECONDS: i64 = 60;

/// The key of one holder or waiter in a wait queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueueEntry {
    pub(super) key: Key,
    /// The create revision of the key.
    pub(super) create_revision: i64,
    /// The revision at which this request wrote the key.
    write_revision: i64,
    /// The lease that the key is attached to.
    pub(super) lease: i64,
}

/// Returns the key prefix of the queue with this name.
pub(super) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

fn one_by_create_revision(prefix: &[u8]) -> Range {
    Range { limit: 1, sort_target: SortTarget::CreateRevision, ..Range::prefix(prefix) }
}

impl Api {
    /// Returns the first entry of the queue in the local keyspace.
    pub(super) async fn first_entry(
        &self,
        caller: &Principal,
        prefix: &[u8],
    ) -> Result<Option<KeyValue>, Status> {
        let range = Range { sort_order: SortOrder::Ascend, ..one_by_create_revision(prefix) };
        self.handle.read_range(caller, range, |reply| reply.kvs.into_iter().next()).await
    }

    /// Returns the entry immediately before the one with create revision `create_revision`.
    async fn predecessor(
        &self,
        caller: &Principal,
        prefix: &[u8],
        create_revision: i64,
    ) -> Result<Option<KeyValue>, Status> {
        let sort_order = SortOrder::Descend;
        let max_create_revision = create_revision - 1;
        let range = Range { sort_order, max_create_revision, ..one_by_create_revision(prefix) };
        self.handle.read_range(caller, range, |reply| reply.kvs.into_iter().next()).await
    }

    /// Adds an entry to the queue, or reuses the entry of this lease. If `lease` is zero, grants a
    /// lease of one minute.
    ///
    /// This is cancel safe: the write continues in a task, which removes the entry again if the
    /// caller is gone.
    pub(super) async fn enqueue(
        &self,
        caller: &Principal,
        name: &[u8],
        lease: i64,
        value: Value,
    ) -> Result<Waiter, Status> {
        let api = self.clone();
        let caller = caller.clone();
        let name = name.to_vec();
        let (respond, taken) = oneshot::channel();
        althing_spawn::task(async move {
            let written_entry = api.write_entry(&caller, &name, lease, value).await;
            let waiter = |entry| Waiter { api, caller, name, entry: Some(entry) };
            // If the caller is gone, the waiter is dropped here and leaves the queue.
            let _ = respond.send(written_entry.map(waiter));
        });
        taken.await.unwrap_or_else(|_| Err(Status::unavailable("etcdserver: server stopped")))
    }

    async fn write_entry(
        &self,
        caller: &Principal,
        name: &[u8],
        lease: i64,
        value: Value,
    ) -> Result<QueueEntry, Status> {
        let lease = if lease == 0 {
            self.grant_with_new_id(caller, DEFAULT_LEASE_SECONDS).await?
        } else {
            lease
        };
        let key = Key::from([name, format!("/{}", lease_hex(lease)).as_bytes()].concat());
        let is_new = compare_equal(&key, CreateRevision(0));
        // Rewrite an existing key too, so that the cleanup of an earlier cancelled request does not
        // delete it.
        let put = Put { lease, ..Put::new(key.clone(), value) };
        let find = Operation::Range(Range::key(key.clone()));
        let txn = Txn {
            compare: vec![is_new],
            success: vec![Operation::Put(put.clone())],
            failure: vec![find, Operation::Put(put)],
        };
        let reply = self.propose_txn(caller, txn).await?;
        let create_revision = match reply.replies.first() {
            Some(OperationReply::Range(found)) => {
                found.kvs.first().map_or(reply.revision, |kv| kv.create_revision)
            }
            _ => reply.revision,
        };
        Ok(QueueEntry { key, create_revision, write_revision: reply.revision, lease })
    }

    async fn wait_until_first(
        &self,
        caller: &Principal,
        prefix: &[u8],
        entry: &QueueEntry,
    ) -> Result<i64, Status> {
        let mailbox = Arc::new(Mailbox::default());
        let _own = self.watch_key(&entry.key, &mailbox);
        loop {
            let Some(ahead) = self.predecessor(caller, prefix, entry.create_revision).await? else {
                // The entry is first, and no later entry can overtake it. A linearizable read
                // confirms that it still exists.
                self.handle.linearizable_barrier().await?;
                let (create_revision, revision) =
                    self.create_and_current_revision(caller, &entry.key)?;
                return if create_revision == Some(entry.create_revision) {
                    Ok(revision)
                } else {
                    Err(entry_gone_error())
                };
            };
            let _ahead = self.watch_key(&ahead.key, &mailbox);
            // Either key may have been deleted before its watch started.
            let is_queued = self.create_and_current_revision(caller, &entry.key)?.0
                == Some(entry.create_revision);
            let is_behind = self.create_and_current_revision(caller, &ahead.key)?.0
                == Some(ahead.create_revision);
            if is_behind && is_queued {
                tokio::select! {
                    () = mailbox.filled() => drop(mailbox.take()),
                    () = self.handle.stopping() => {
                        return Err(Status::unavailable("etcdserver: server stopped"));
                    }
                }
            } else if !is_queued {
                return Err(entry_gone_error());
            }
        }
    }

    /// Returns the create revision of the key, if it exists, and the current revision.
    fn create_and_current_revision(
        &self,
        caller: &Principal,
        key: &Key,
    ) -> Result<(Option<i64>, i64), Status> {
        let found = self.handle.with_view(caller, |view| view.range(&Range::key(key.clone())))?;
        Ok((found.kvs.first().map(|kv| kv.create_revision), found.revision))
    }

    fn watch_key(&self, key: &Key, mailbox: &Arc<Mailbox>) -> Subscription {
        let range = KeyRange::new(key.clone(), Key::default()).expect("a key is in its own range");
        self.handle.watches.subscribe(&range, 0, mailbox)
    }

    /// Runs `operations` if the key still has create revision `create_revision`. Otherwise returns
    /// `None`.
    pub(super) async fn txn_if_queued(
        &self,
        caller: &Principal,
        key: &[u8],
        create_revision: i64,
        operations: Vec<Operation>,
    ) -> Result<Option<TxnReply>, Status> {
        let is_ours = compare_equal(&key.into(), CreateRevision(create_revision));
        let txn = Txn { compare: vec![is_ours], success: operations, failure: Vec::new() };
        let reply = self.propose_txn(caller, txn).await?;
        Ok(reply.succeeded.then_some(reply))
    }

    /// Removes the entry of a cancelled request. Keeps it if a later request with the same lease
    /// has rewritten it, or if an earlier request created it and may hold the lock. Only the first
    /// entry can hold the lock.
    async fn remove_cancelled_entry(&self, caller: &Principal, prefix: &[u8], entry: &QueueEntry) {
        /// Maximum time to retry without a leader. After that, the entry expires with its lease.
        const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
        const RETRY_DELAY: Duration = Duration::from_millis(100);
        let begin = Instant::now();
        loop {
            let mut compares = vec![compare_equal(&entry.key, ModRevision(entry.write_revision))];
            if entry.write_revision != entry.create_revision {
                match self.first_entry(caller, prefix).await {
                    Ok(Some(first)) if first.key != entry.key => {
                        compares
                            .push(compare_equal(&first.key, CreateRevision(first.create_revision)));
                    }
                    Ok(_) | Err(_) => return,
                }
            }
            let delete = Operation::DeleteRange(DeleteRange::key(entry.key.clone()));
            let find = Operation::Range(Range::key(entry.key.clone()));
            let txn = Txn { compare: compares, success: vec![delete], failure: vec![find] };
            match self.handle.try_propose(caller, Command::Txn(txn)).await.map(|it| it.reply) {
                // The first entry was deleted in the meantime, so check again.
                Ok(Reply::Txn(reply)) if !reply.succeeded && is_entry_unchanged(&reply, entry) => {}
                Err(NoLeader | TimedOut | Overloaded) if begin.elapsed() < RETRY_TIMEOUT => {
                    sleep(RETRY_DELAY).await;
                }
                Ok(_) | Err(_) => return,
            }
        }
    }

    async fn propose_txn(&self, caller: &Principal, txn: Txn) -> Result<TxnReply, Status> {
        let applied = self.handle.propose(caller, Command::Txn(txn)).await?;
        let Reply::Txn(reply) = applied.reply else {
            unreachable!("a txn command returns a txn reply");
        };
        Ok(reply)
    }
}

/// Whether the transaction found the entry unchanged since this request wrote it.
fn is_entry_unchanged(reply: &TxnReply, entry: &QueueEntry) -> bool {
    let Some(OperationReply::Range(found)) = reply.replies.first() else { return false };
    found.kvs.first().is_some_and(|found| found.mod_revision == entry.write_revision)
}

/// Formats a lease ID like etcd's Go client.
fn lease_hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn entry_gone_error() -> Status {
    Status::failed_precondition(
        "etcdserver: the lease ended or the key was deleted while it waited for its turn",
    )
}

fn compare_equal(key: &Key, target: CompareTarget) -> Compare {
    Compare { key: key.clone(), range_end: Key::default(), result: CompareResult::Equal, target }
}

/// A request that waits in a queue. Dropping it before it is first removes its entry.
pub(super) struct Waiter {
    api: Api,
    caller: Principal,
    name: Vec<u8>,
    entry: Option<QueueEntry>,
}

impl Waiter {
    /// Waits until the entry is first in its queue. Returns the entry and the revision at which it
    /// was first. Cancellation or an error removes the entry.
    ///
    /// # Errors
    /// Fails if the lease expires, the key is deleted, there is no leader, or the node stops.
    pub(super) async fn wait_until_first(mut self) -> Result<(QueueEntry, i64), Status> {
        let entry = self.entry.clone().expect("only this method and drop take the entry");
        let prefix = prefix(&self.name);
        let result = self.api.wait_until_first(&self.caller, &prefix, &entry).await;
        if result.is_err() {
            // Clean up before responding, because shutdown only waits for requests in flight.
            self.api.remove_cancelled_entry(&self.caller, &prefix, &entry).await;
        }
        self.entry = None;
        result.map(|revision| (entry, revision))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let Some(entry) = self.entry.take() else { return };
        let api = self.api.clone();
        let caller = self.caller.clone();
        let prefix = prefix(&self.name);
        althing_spawn::task(
            async move { api.remove_cancelled_entry(&caller, &prefix, &entry).await },
        );
    }
}
