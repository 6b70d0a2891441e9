//! The requests that lines and entries are made of.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use althing_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::response_op::Response as Answer;
use althing_etcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest,
};
use althing_etcd_client::{Channel, Client, RESPONSE_BYTES_MAX, Retry};

use super::connection::Connection;
use super::keys::{end_of, start_of};
use super::watches::Watches;
use crate::Error;

/// The keys of a cluster.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) calls: Connection,
    pub(super) watches: Watches,
    heard: Arc<Heard>,
}

/// The latest revision that any member has told us of.
#[derive(Debug, Default)]
pub(super) struct Heard(AtomicI64);

impl Heard {
    pub(super) fn note(&self, header: Option<&ResponseHeader>) {
        self.0.fetch_max(revision(header), Ordering::Relaxed);
    }

    fn revision(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What a transaction came to.
#[derive(Debug)]
pub(super) struct Outcome {
    /// Whether its conditions held.
    pub(super) held: bool,
    /// The store's revision: that of what it has written, if it wrote.
    pub(super) revision: i64,
    /// What its reads found, in order.
    pub(super) found: Vec<RangeResponse>,
}

impl Store {
    pub(super) fn new(client: &Client) -> Self {
        let (calls, heard) = (Connection::new(client, 0), Arc::default());
        Self { calls, watches: Watches::new(client, &heard), heard }
    }

    pub(super) async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Error> {
        let send = |channel| {
            let range = range.clone();
            async move { stub(channel).range(range).await }
        };
        let answer = self.calls.call(Retry::Safe, send).await?;
        self.heard.note(answer.header.as_ref());
        Ok(answer)
    }

    /// A read of what one member has, which is no older than anything that we have heard of. It
    /// need not be the latest, and so the others need not be asked.
    pub(super) async fn range_nearby(&self, range: RangeRequest) -> Result<RangeResponse, Error> {
        let heard = self.heard.revision();
        let nearby = self.range(RangeRequest { serializable: true, ..range.clone() }).await?;
        if revision(nearby.header.as_ref()) >= heard {
            return Ok(nearby);
        }
        self.range(range).await
    }

    /// Finds out how far the cluster has come, from a member that is still a part of it.
    /// The user must be permitted to read under `prefix`.
    pub(super) async fn catch_up(&self, prefix: &str) -> Result<(), Error> {
        self.range(mention(&format!("{prefix}\0"))).await.map(|_| ())
    }

    /// Deletes a key; whether it was there.
    pub(super) async fn delete(&self, key: &str) -> Result<bool, Error> {
        let request =
            DeleteRangeRequest { key: key.as_bytes().to_vec().into(), ..Default::default() };
        let send = |channel| {
            let request = request.clone();
            async move { stub(channel).delete_range(request).await }
        };
        Ok(self.calls.call(Retry::Never, send).await?.deleted > 0)
    }

    /// Does what `then` says if all conditions hold, and what `otherwise` says if not, all at once.
    pub(super) async fn transact(
        &self,
        retry: Retry,
        conditions: impl IntoIterator<Item = Compare>,
        then: Vec<Operation>,
        otherwise: Vec<Operation>,
    ) -> Result<Outcome, Error> {
        let operations = |operations: Vec<Operation>| {
            operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect()
        };
        let request = TxnRequest {
            compare: conditions.into_iter().collect(),
            success: operations(then),
            failure: operations(otherwise),
        };
        let send = |channel| {
            let request = request.clone();
            async move { stub(channel).txn(request).await }
        };
        let answer = self.calls.call(retry, send).await?;
        self.heard.note(answer.header.as_ref());
        let found = answer.responses.into_iter().filter_map(|one| match one.response {
            Some(Answer::ResponseRange(range)) => Some(range),
            _ => None,
        });
        Ok(Outcome {
            held: answer.succeeded,
            revision: revision(answer.header.as_ref()),
            found: found.collect(),
        })
    }
}

fn stub(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(super) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// A read of one key.
pub(super) fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.as_bytes().to_vec().into(), ..Default::default() }
}

/// The same without its value.
pub(super) fn mention(key: &str) -> RangeRequest {
    RangeRequest { keys_only: true, ..one(key) }
}

/// A read of all keys that begin with `prefix`.
pub(super) fn under(prefix: &str) -> RangeRequest {
    let (key, range_end) = (start_of(prefix).into(), end_of(prefix).into());
    RangeRequest { key, range_end, ..Default::default() }
}

/// The same in the order in which the keys came to be.
pub(super) fn by_age(order: SortOrder, range: RangeRequest) -> RangeRequest {
    let (sort_order, sort_target) = (order.into(), SortTarget::Create.into());
    RangeRequest { sort_order, sort_target, ..range }
}

/// A write that hangs on a lease, or on none where that is zero.
pub(super) fn put(key: &str, value: &[u8], lease: i64) -> Operation {
    let (key, value) = (key.as_bytes().to_vec().into(), value.to_vec().into());
    Operation::RequestPut(PutRequest { key, value, lease, ..Default::default() })
}

/// The end of a key.
pub(super) fn delete(key: &str) -> Operation {
    let key = key.as_bytes().to_vec().into();
    Operation::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
}

/// That a key was created at this revision; at zero where it must not be there.
pub(super) fn created_at(key: &str, revision: i64) -> Compare {
    let target = TargetUnion::CreateRevision(revision);
    compare(CompareTarget::Create, CompareResult::Equal, key.as_bytes().to_vec(), target)
}

/// That a key was written last at this revision.
pub(super) fn written_at(key: &str, revision: i64) -> Compare {
    let target = TargetUnion::ModRevision(revision);
    compare(CompareTarget::Mod, CompareResult::Equal, key.as_bytes().to_vec(), target)
}

/// That no key which begins with `prefix` was created after this revision.
pub(super) fn none_since(prefix: &str, revision: i64) -> Compare {
    let target = TargetUnion::CreateRevision(revision + 1);
    let range_end = end_of(prefix).into();
    let less = compare(CompareTarget::Create, CompareResult::Less, start_of(prefix), target);
    Compare { range_end, ..less }
}

fn compare(
    target: CompareTarget,
    result: CompareResult,
    key: Vec<u8>,
    than: TargetUnion,
) -> Compare {
    Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(than),
        ..Default::default()
    }
}
