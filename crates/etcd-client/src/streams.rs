//! Helpers for etcd's streaming calls.

use althing_etcd_api::etcdserverpb::lease_client::LeaseClient;
use althing_etcd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures_util::stream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::connector::Channel;

/// Sends one keep-alive for the lease `id`, on a new stream.
pub async fn keep_alive_once(
    channel: Channel,
    id: i64,
) -> Result<Response<LeaseKeepAliveResponse>, Status> {
    let request = stream::iter([LeaseKeepAliveRequest { id }]);
    let mut responses = LeaseClient::new(channel).lease_keep_alive(request).await?.into_inner();
    let closed = || Status::unavailable("the server closed the stream without a response");
    responses.message().await?.map(Response::new).ok_or_else(closed)
}

/// Wraps a request stream so that a member without a leader ends the call instead of going silent.
pub fn require_leader<T>(requests: T) -> Request<T> {
    let mut request = Request::new(requests);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}
