//! The standard gRPC health (`grpc.health.v1`) and reflection (`grpc.reflection.v1`) services.

use std::time::Duration;

use althing_etcd_api::DESCRIPTORS;
use axum::Router;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::authorized::AuthorizedHandle;

/// The service name that denotes the whole server.
const WHOLE_SERVER: &str = "";

/// How often a watch looks for a change.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// Adds the health and reflection services to `routes`.
pub(super) fn add_health_and_reflection(routes: Router, handle: &AuthorizedHandle) -> Router {
    let health = HealthServer::new(NodeHealth(handle.clone()));
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let readable = "the descriptors were compiled with this program";
    Routes::from(routes)
        .add_service(health)
        .add_service(describe().build_v1().expect(readable))
        // Older clients use the `v1alpha` protocol.
        .add_service(describe().build_v1alpha().expect(readable))
        .into_axum_router()
}

#[derive(Clone)]
struct NodeHealth(AuthorizedHandle);

impl NodeHealth {
    fn status(&self) -> HealthCheckResponse {
        let node = &self.0;
        let is_serving = (node.replica.has_leader() || node.options.follows_etcd)
            && node.storage_failed.get().is_none()
            && !node.replica.is_witness()
            && !node.is_stopping();
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status.into() }
    }

    async fn next_after(&self, last: HealthCheckResponse) -> Option<HealthCheckResponse> {
        while self.status() == last {
            if self.0.is_stopping() {
                return None;
            }
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
        Some(self.status())
    }
}

#[tonic::async_trait]
impl Health for NodeHealth {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match &*request.get_ref().service {
            WHOLE_SERVER => Ok(Response::new(self.status())),
            _ => Err(Status::not_found("service not registered")),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.check(request).await?;
        let start = (self.clone(), HealthCheckResponse::default());
        let changes = stream::unfold(start, |(health, last)| async move {
            let status = health.next_after(last).await?;
            Some((Ok(status), (health, status)))
        });
        Ok(Response::new(changes.boxed()))
    }
}
