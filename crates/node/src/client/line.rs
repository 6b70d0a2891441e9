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
use crate::watches::{Interest, Mailbox};

/// TTL of the lease that is granted if a request has none, in seconds. The value is etcd's.
const LEASE_SECONDS: i64 = 60;

/// The key of one holder or waiter in a wait queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) key: Key,
    /// The create revision of the key.
    pub(super) created: i64,
    /// The revision at which this request wrote the key.
    written: i64,
    /// The lease that the key is attached to.
    pub(super) lease: i64,
}

/// Returns the key prefix of the queue with this name.
pub(super) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

fn in_line(prefix: &[u8]) -> Range {
    Range { limit: 1, sort_target: SortTarget::CreateRevision, ..Range::prefix(prefix) }
}

impl Api {
    /// Returns the first entry of the queue in the local keyspace.
    pub(super) async fn first(
        &self,
        caller: &Principal,
        prefix: &[u8],
    ) -> Result<Option<KeyValue>, Status> {
        let range = Range { sort_order: SortOrder::Ascend, ..in_line(prefix) };
        self.door.read(caller, range, |reply| reply.kvs.into_iter().next()).await
    }

    /// Returns the entry immediately before the one with create revision `created`.
    async fn before(
        &self,
        caller: &Principal,
        prefix: &[u8],
        created: i64,
    ) -> Result<Option<KeyValue>, Status> {
        let (sort_order, max_create_revision) = (SortOrder::Descend, created - 1);
        let range = Range { sort_order, max_create_revision, ..in_line(prefix) };
        self.door.read(caller, range, |reply| reply.kvs.into_iter().next()).await
    }

    /// Adds an entry to the queue, or reuses the entry of this lease. If `lease` is zero, grants a
    /// lease of one minute.
    ///
    /// This is cancel safe: the write continues in a task, which removes the entry again if the
    /// caller is gone.
    pub(super) async fn take_place(
        &self,
        caller: &Principal,
        name: &[u8],
        lease: i64,
        value: Value,
    ) -> Result<Standing, Status> {
        let (api, caller, name) = (self.clone(), caller.clone(), name.to_vec());
        let (respond, taken) = oneshot::channel();
        tokio::spawn(async move {
            let placed = api.put_place(&caller, &name, lease, value).await;
            let stand = |place| Standing { api, caller, name, place: Some(place) };
            // If the caller is gone, the waiter is dropped here and leaves the queue.
            let _ = respond.send(placed.map(stand));
        });
        taken.await.unwrap_or_else(|_| Err(Status::unavailable("etcdserver: server stopped")))
    }

    async fn put_place(
        &self,
        caller: &Principal,
        name: &[u8],
        lease: i64,
        value: Value,
    ) -> Result<Place, Status> {
        let lease = if lease == 0 { self.grant_any(caller, LEASE_SECONDS).await? } else { lease };
        let key = Key::from([name, format!("/{}", hex(lease)).as_bytes()].concat());
        let is_new = compare(&key, CreateRevision(0));
        // Rewrite an existing key too, so that the cleanup of an earlier cancelled request does not
        // delete it.
        let put = Put { lease, ..Put::new(key.clone(), value) };
        let find = Operation::Range(Range::key(key.clone()));
        let txn = Txn {
            compare: vec![is_new],
            success: vec![Operation::Put(put.clone())],
            failure: vec![find, Operation::Put(put)],
        };
        let reply = self.transact(caller, txn).await?;
        let created = match reply.replies.first() {
            Some(OperationReply::Range(found)) => {
                found.kvs.first().map_or(reply.revision, |kv| kv.create_revision)
            }
            _ => reply.revision,
        };
        Ok(Place { key, created, written: reply.revision, lease })
    }

    async fn turn(&self, caller: &Principal, prefix: &[u8], place: &Place) -> Result<i64, Status> {
        let mailbox = Arc::new(Mailbox::default());
        let _own = self.watch_key(&place.key, &mailbox);
        loop {
            let Some(ahead) = self.before(caller, prefix, place.created).await? else {
                // The entry is first, and no later entry can overtake it. A linearizable read
                // confirms that it still exists.
                self.door.linearizable().await?;
                let (created, revision) = self.created(caller, &place.key)?;
                return if created == Some(place.created) { Ok(revision) } else { Err(gone()) };
            };
            let _ahead = self.watch_key(&ahead.key, &mailbox);
            // Either key may have been deleted before its watch started.
            let is_taken = self.created(caller, &place.key)?.0 == Some(place.created);
            let is_behind = self.created(caller, &ahead.key)?.0 == Some(ahead.create_revision);
            if is_behind && is_taken {
                tokio::select! {
                    () = mailbox.filled() => drop(mailbox.take()),
                    () = self.door.stopping() => {
                        return Err(Status::unavailable("etcdserver: server stopped"));
                    }
                }
            } else if !is_taken {
                return Err(gone());
            }
        }
    }

    /// Returns the create revision of the key, if it exists, and the current revision.
    fn created(&self, caller: &Principal, key: &Key) -> Result<(Option<i64>, i64), Status> {
        let found = self.door.look(caller, |view| view.range(&Range::key(key.clone())))?;
        Ok((found.kvs.first().map(|kv| kv.create_revision), found.revision))
    }

    fn watch_key(&self, key: &Key, mailbox: &Arc<Mailbox>) -> Interest {
        let range = KeyRange::new(key.clone(), Key::default()).expect("a key is in its own range");
        self.door.watches().begin(&range, 0, mailbox)
    }

    /// Runs `operations` if the key still has create revision `created`. Otherwise returns `None`.
    pub(super) async fn while_placed(
        &self,
        caller: &Principal,
        key: &[u8],
        created: i64,
        operations: Vec<Operation>,
    ) -> Result<Option<TxnReply>, Status> {
        let is_ours = compare(&key.into(), CreateRevision(created));
        let txn = Txn { compare: vec![is_ours], success: operations, failure: Vec::new() };
        let reply = self.transact(caller, txn).await?;
        Ok(reply.succeeded.then_some(reply))
    }

    /// Removes the entry of a cancelled request. Keeps it if a later request with the same lease
    /// has rewritten it, or if an earlier request created it and may hold the lock. Only the first
    /// entry can hold the lock.
    async fn give_up(&self, caller: &Principal, prefix: &[u8], place: &Place) {
        /// Maximum time to retry without a leader. After that, the entry expires with its lease.
        const PATIENCE: Duration = Duration::from_secs(5);
        const PAUSE: Duration = Duration::from_millis(100);
        let begin = Instant::now();
        loop {
            let mut compares = vec![compare(&place.key, ModRevision(place.written))];
            if place.written != place.created {
                match self.first(caller, prefix).await {
                    Ok(Some(first)) if first.key != place.key => {
                        compares.push(compare(&first.key, CreateRevision(first.create_revision)));
                    }
                    Ok(_) | Err(_) => return,
                }
            }
            let delete = Operation::DeleteRange(DeleteRange::key(place.key.clone()));
            let find = Operation::Range(Range::key(place.key.clone()));
            let txn = Txn { compare: compares, success: vec![delete], failure: vec![find] };
            match self.door.try_propose(caller, Command::Txn(txn)).await.map(|it| it.reply) {
                // The first entry was deleted in the meantime, so check again.
                Ok(Reply::Txn(reply)) if !reply.succeeded && is_as_written(&reply, place) => {}
                Err(NoLeader | TimedOut | Overloaded) if begin.elapsed() < PATIENCE => {
                    sleep(PAUSE).await;
                }
                Ok(_) | Err(_) => return,
            }
        }
    }

    async fn transact(&self, caller: &Principal, txn: Txn) -> Result<TxnReply, Status> {
        let applied = self.door.propose(caller, Command::Txn(txn)).await?;
        let Reply::Txn(reply) = applied.reply else {
            unreachable!("a txn command returns a txn reply");
        };
        Ok(reply)
    }
}

/// Whether the transaction found the entry unchanged since this request wrote it.
fn is_as_written(reply: &TxnReply, place: &Place) -> bool {
    let Some(OperationReply::Range(found)) = reply.replies.first() else { return false };
    found.kvs.first().is_some_and(|found| found.mod_revision == place.written)
}

/// Formats a lease ID like etcd's Go client.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn gone() -> Status {
    Status::failed_precondition(
        "etcdserver: the lease ended or the key was deleted while it waited for its turn",
    )
}

fn compare(key: &Key, target: CompareTarget) -> Compare {
    Compare { key: key.clone(), range_end: Key::default(), result: CompareResult::Equal, target }
}

/// A request that waits in a queue. Dropping it before it is first removes its entry.
pub(super) struct Standing {
    api: Api,
    caller: Principal,
    name: Vec<u8>,
    place: Option<Place>,
}

impl Standing {
    /// Waits until the entry is first in its queue. Returns the entry and the revision at which it
    /// was first. Cancellation or an error removes the entry.
    ///
    /// # Errors
    /// Fails if the lease expires, the key is deleted, there is no leader, or the node stops.
    pub(super) async fn turn(mut self) -> Result<(Place, i64), Status> {
        let place = self.place.clone().expect("it is there until here");
        let prefix = prefix(&self.name);
        let turned = self.api.turn(&self.caller, &prefix, &place).await;
        if turned.is_err() {
            // Clean up before responding, because shutdown only waits for requests in flight.
            self.api.give_up(&self.caller, &prefix, &place).await;
        }
        self.place = None;
        turned.map(|revision| (place, revision))
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        let Some(place) = self.place.take() else { return };
        let (api, caller, prefix) = (self.api.clone(), self.caller.clone(), prefix(&self.name));
        tokio::spawn(async move { api.give_up(&caller, &prefix, &place).await });
    }
}
