//! The KV, Cluster and Maintenance gRPC services, which forward to the `Api` handlers.

use std::pin::Pin;

use althing_etcd_api::etcdserverpb as pb;
use pb::cluster_server::Cluster;
use pb::kv_server::Kv;
use pb::maintenance_server::Maintenance;
use prost::Message;
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::Api;
use super::credentials::Credentials;
use super::range_stream::RangeChunks;
use super::response_memory::LargeResponseMarker;

/// Wraps a message in a response, and marks a large one for encoding on a blocking thread.
fn response_marked_if_large<T: Message>(message: T) -> Response<T> {
    let is_large = LargeResponseMarker::is_large(&message);
    let mut response = Response::new(message);
    if is_large {
        response.extensions_mut().insert(LargeResponseMarker);
    }
    response
}

#[tonic::async_trait]
impl Kv for Api {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        self.range(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(response_marked_if_large)
    }

    type RangeStreamStream = RangeChunks;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<RangeChunks>, Status> {
        Ok(Response::new(self.range_stream(Credentials::from_grpc(&request), request.into_inner())))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        self.put(Credentials::from_grpc(&request), request.into_inner()).await.map(Response::new)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.delete_range(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(response_marked_if_large)
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        self.txn(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(response_marked_if_large)
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.compact(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl Cluster for Api {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.member_add(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.member_remove(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.member_update(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        self.member_list(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.member_promote(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl Maintenance for Api {
    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        self.alarm(Credentials::from_grpc(&request), request.into_inner()).await.map(Response::new)
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        self.status(Credentials::from_grpc(&request), request.into_inner()).await.map(Response::new)
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.defragment(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        self.hash(Credentials::from_grpc(&request), request.into_inner()).await.map(Response::new)
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        self.hash_kv(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let format = super::snapshot::requested_format(request.metadata().as_ref());
        let stream = self.snapshot(Credentials::from_grpc(&request), format).await?;
        Ok(Response::new(Box::pin(stream)))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.move_leader(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        self.downgrade(Credentials::from_grpc(&request), request.into_inner())
            .await
            .map(Response::new)
    }
}
