//! Forwards gRPC calls to the `Api` handlers, and lists the KV, Cluster and Maintenance services.

use std::pin::Pin;

use althing_etcd_api::etcdserverpb as pb;
use pb::cluster_server::Cluster;
use pb::kv_server::Kv;
use pb::maintenance_server::Maintenance;
use prost::Message;
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::credentials::Credentials;
use super::range_stream::RangeChunks;
use super::response_memory::LargeResponseMarker;
use super::{Api, response_size};

type SnapshotChunks = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;

/// Implements a gRPC service. Each listed method calls the `Api` handler of its name, and `with`
/// names another function that wraps the response. The methods with streams follow in full.
macro_rules! service {
    (@wrap) => { tonic::Response::new };
    (@wrap $wrap:ident) => { $wrap };
    (
        $service:path =>
        $($name:ident($request:ident) -> $response:ident $(with $wrap:ident)?),+;
        $($streams:tt)*
    ) => {
        #[tonic::async_trait]
        #[althing_macros::prove_send_once]
        impl $service for Api {
            $(async fn $name(
                &self,
                request: tonic::Request<pb::$request>,
            ) -> Result<tonic::Response<pb::$response>, Status> {
                let message = self.$name(Credentials::from_grpc(&request), request.into_inner());
                message.await.map(service!(@wrap $($wrap)?))
            })+
            $($streams)*
        }
    };
}
pub(super) use service;

/// Wraps a message in a response, and marks a large one for encoding on a blocking thread.
fn response_marked_if_large<T: Message + 'static>(message: T) -> Response<T> {
    let is_large = response_size::is_large(&message);
    let mut response = Response::new(message);
    if is_large {
        response.extensions_mut().insert(LargeResponseMarker);
    }
    response
}

service! {
    Kv =>
    range(RangeRequest) -> RangeResponse with response_marked_if_large,
    put(PutRequest) -> PutResponse,
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse with response_marked_if_large,
    txn(TxnRequest) -> TxnResponse with response_marked_if_large,
    compact(CompactionRequest) -> CompactionResponse;

    type RangeStreamStream = RangeChunks;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<RangeChunks>, Status> {
        Ok(Response::new(self.range_stream(Credentials::from_grpc(&request), request.into_inner())))
    }
}

service! {
    Cluster =>
    member_add(MemberAddRequest) -> MemberAddResponse,
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse,
    member_update(MemberUpdateRequest) -> MemberUpdateResponse,
    member_list(MemberListRequest) -> MemberListResponse,
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
}

service! {
    Maintenance =>
    alarm(AlarmRequest) -> AlarmResponse,
    status(StatusRequest) -> StatusResponse,
    defragment(DefragmentRequest) -> DefragmentResponse,
    hash(HashRequest) -> HashResponse,
    hash_kv(HashKvRequest) -> HashKvResponse,
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse,
    downgrade(DowngradeRequest) -> DowngradeResponse;

    type SnapshotStream = SnapshotChunks;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<SnapshotChunks>, Status> {
        let format = super::snapshot::requested_format(request.metadata().as_ref());
        let stream = self.snapshot(Credentials::from_grpc(&request), format).await?;
        Ok(Response::new(Box::pin(stream)))
    }
}
