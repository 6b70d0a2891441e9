//! Helpers for etcd's streaming calls.

use std::time::Duration;

use althing_etcd_api::etcdserverpb::lease_client::LeaseClient;
use althing_etcd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use althing_macros::compile_once;
use futures_util::stream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::connector::Channel;

/// Maximum wait for the server to end a stream whose requests have ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends one keep-alive for the lease `id`, on a new stream.
#[compile_once]
pub async fn keep_alive_once(
    channel: Channel,
    id: i64,
) -> Result<Response<LeaseKeepAliveResponse>, Status> {
    let (sender, mut receiver) = mpsc::channel(1);
    sender.try_send(LeaseKeepAliveRequest { id }).expect("a new channel has room");
    let request = stream::poll_fn(move |context| receiver.poll_recv(context));
    let mut responses = LeaseClient::new(channel).lease_keep_alive(request).await?.into_inner();
    let closed = || Status::unavailable("the server closed the stream without a response");
    let response = responses.message().await?.ok_or_else(closed)?;
    // etcd's gRPC proxy does not respond once the requests have ended.
    drop(sender);
    // Dropping an open stream resets it, and HTTP/2 peers close a connection with many resets.
    tokio::spawn(timeout(CLOSE_TIMEOUT, async move { responses.message().await }));
    Ok(Response::new(response))
}

/// Wraps a request stream so that a member without a leader ends the call instead of going silent.
pub fn require_leader<T>(requests: T) -> Request<T> {
    let mut request = Request::new(requests);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}
