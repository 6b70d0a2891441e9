//! Reads from a running etcd what its watch events do not report.

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{AuthState, StoredLease};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use tonic::{Code, Response, Status};

use crate::client::{Client, Effect, RESPONSE_BYTES_MAX};
use crate::failure::Failure;
use crate::transport::Channel;

/// Maximum number of concurrent requests for leases.
const LEASE_REQUESTS_MAX: usize = 32;

/// Returns the current revision, by a linearizable read.
pub(super) async fn revision(client: &Client) -> Result<i64, Failure> {
    let response = client.call(Effect::Read, |channel| probe(channel, 0)).await?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// Returns the oldest readable revision in `low..=high`. No call reports it, so this searches.
pub(super) async fn oldest_revision(client: &Client, low: i64, high: i64) -> Result<i64, Failure> {
    let search = |channel: Channel| async move {
        let mut low = low;
        let mut high = high;
        while low < high {
            let middle = low + (high - low) / 2;
            match probe(channel.clone(), middle).await {
                Ok(_) => high = middle,
                Err(status) if status.message().contains("has been compacted") => low = middle + 1,
                Err(status) => return Err(status),
            }
        }
        Ok(Response::new(low))
    };
    client.call(Effect::Read, search).await
}

async fn probe(channel: Channel, revision: i64) -> Result<Response<pb::RangeResponse>, Status> {
    let key = vec![0].into();
    let request = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
    KvClient::new(channel).range(request).await
}

/// Returns all leases. Each starts again with its full TTL, as after a restart of etcd.
pub(super) async fn leases(client: &Client) -> Result<Vec<StoredLease>, Failure> {
    let read = |channel: Channel| async move {
        let stub = &LeaseClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let ids = stub.clone().lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases;
        let leases = stream::iter(ids).map(|pb::LeaseStatus { id }| async move {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            let ttl = stub.clone().lease_time_to_live(request).await?.into_inner().granted_ttl;
            // A lease that has just expired reports no TTL, and expires again after a second.
            Ok::<_, Status>(StoredLease { id, ttl: ttl.max(1), remaining: 0 })
        });
        leases.buffer_unordered(LEASE_REQUESTS_MAX).try_collect().await.map(Response::new)
    };
    client.with_timeout_of_at_least(super::follow::SLOW_CALL_TIMEOUT).call(Effect::Read, read).await
}

/// Returns whether the users and roles certainly still equal `known`.
pub(super) async fn has_same_auth(client: &Client, known: &AuthState) -> Result<bool, Failure> {
    let check = |channel: Channel| async move {
        let mut stub = AuthClient::new(channel);
        let is_same = match stub.auth_status(pb::AuthStatusRequest {}).await {
            Ok(status) => {
                let status = status.into_inner();
                (status.enabled, status.auth_revision) == (known.is_enabled(), known.revision())
            }
            // etcd 3.4 has no such call, so it cannot report a changed password.
            Err(status) if status.code() == Code::Unimplemented => {
                let users = stub.user_list(pb::AuthUserListRequest {}).await?.into_inner().users;
                let roles = stub.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles;
                users.len() + roles.len() + known.user_names().len() + known.role_names().len() == 0
            }
            Err(status) => return Err(status),
        };
        Ok(Response::new(is_same))
    };
    client.call(Effect::Read, check).await
}
