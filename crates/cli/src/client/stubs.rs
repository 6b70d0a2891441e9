//! The gRPC clients and requests that several commands use.

use althing_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{
    MemberListRequest, MemberListResponse, StatusRequest, StatusResponse,
};
use tonic::{Response, Status};

use super::RESPONSE_BYTES_MAX;
use crate::transport::Channel;

/// Returns a gRPC client for the KV service, with raised message size limits.
pub(crate) fn kv_stub(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel)
        .max_decoding_message_size(RESPONSE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX)
}

pub(crate) async fn list_members(channel: Channel) -> Result<Response<MemberListResponse>, Status> {
    // The read is not linearizable, so it also works without a leader.
    ClusterClient::new(channel).member_list(MemberListRequest { linearizable: false }).await
}

pub(crate) async fn fetch_status(channel: Channel) -> Result<Response<StatusResponse>, Status> {
    MaintenanceClient::new(channel).status(StatusRequest {}).await
}
