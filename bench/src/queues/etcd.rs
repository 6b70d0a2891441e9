//! A bare queue on etcd: a key per message, and a leased key per claim.

use althing_etcd_api::etcdserverpb as pb;
use anyhow::{Context as _, Result, ensure};
use pb::compare::{CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::request_op::Request;
use tonic::transport::Channel;

use super::{Plan, Writer};

/// etcd's default limit of operations in one transaction.
const OPERATIONS_MAX: usize = 128;

async fn connect(url: &str) -> Result<Channel> {
    let first = url.trim_start_matches("etcd://").split(',').next().context("no endpoint")?;
    Ok(Channel::from_shared(format!("http://{first}"))?.tcp_nodelay(true).connect().await?)
}

async fn commit(
    channel: &Channel,
    compare: Vec<pb::Compare>,
    operations: impl Iterator<Item = Request>,
) -> Result<()> {
    let success = operations.map(|request| pb::RequestOp { request: Some(request) }).collect();
    let txn = pb::TxnRequest { compare, success, failure: Vec::new() };
    let response = KvClient::new(channel.clone()).txn(txn).await?;
    ensure!(response.into_inner().succeeded, "another consumer has the messages");
    Ok(())
}

fn put(key: impl Into<Vec<u8>>, value: &[u8], lease: i64) -> Request {
    let key = key.into().into();
    let value = value.to_vec().into();
    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
}

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let channel = connect(url).await?;
    let batch = plan.batch.min(OPERATIONS_MAX);
    for first in (0..plan.count).step_by(batch) {
        let numbers = first..plan.count.min(first + batch);
        let puts = numbers.map(|number| put(format!("{}/{number:012}", plan.queue), &plan.body, 0));
        commit(&channel, Vec::new(), puts).await?;
    }
    Ok(())
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let channel = connect(url).await?;
    let mut left = plan.count;
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = LeaseClient::new(channel.clone()).lease_grant(grant).await?.into_inner().id;
    let claim = |key: &[u8]| [b"claim/", key].concat();
    while left > 0 {
        let key = format!("{}/", plan.queue).into();
        let range_end = format!("{}0", plan.queue).into();
        let limit = plan.batch.min(OPERATIONS_MAX) as i64;
        let oldest = pb::RangeRequest { key, range_end, limit, ..Default::default() };
        let messages = KvClient::new(channel.clone()).range(oldest).await?.into_inner().kvs;
        let (first, last) =
            messages.first().zip(messages.last()).context("messages are missing")?;
        let unclaimed = messages.iter().map(|message| pb::Compare {
            key: claim(&message.key).into(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Default::default()
        });
        let claims = messages.iter().map(|message| put(claim(&message.key), b"", lease));
        commit(&channel, unclaimed.collect(), claims).await?;
        let end = [&last.key[..], b"\0"].concat();
        let deletes = [(first.key.to_vec(), end.clone()), (claim(&first.key), claim(&end))].map(
            |(key, end)| {
                let key = key.into();
                let range_end = end.into();
                Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                })
            },
        );
        commit(&channel, Vec::new(), deletes.into_iter()).await?;
        left -= messages.len();
    }
    Ok(())
}

pub(super) async fn writer(url: &str, plan: &Plan) -> Result<Writer> {
    let channel = connect(url).await?;
    let write = put(plan.queue.clone(), &plan.body, 0);
    Ok(Box::new(move || {
        let channel = channel.clone();
        let write = write.clone();
        Box::pin(async move { commit(&channel, Vec::new(), std::iter::once(write)).await })
    }))
}
