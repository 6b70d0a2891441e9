//! The standard gRPC health (`grpc.health.v1`) and reflection (`grpc.reflection.v1`) services.

use std::time::Duration;

use althing_etcd_api::DESCRIPTORS;
use axum::Router;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};

use super::authorized::AuthorizedHandle;

/// The service name that denotes the whole server.
const WHOLE_SERVER: &str = "";

/// How often the health status is updated.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// Adds the health and reflection services to `routes`.
pub(super) fn add_health_and_reflection(routes: Router, handle: &AuthorizedHandle) -> Router {
    let (reporter, health) = health_reporter();
    tokio::spawn(report_health(reporter, handle.clone()));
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

/// Reports `SERVING` while the node knows a leader and its storage works, until it stops. The
/// witness always reports `NOT_SERVING`.
async fn report_health(reporter: HealthReporter, handle: AuthorizedHandle) {
    let watching = async {
        loop {
            let status = handle.status();
            let has_leader = status.leader.is_some();
            let is_healthy = has_leader && status.storage_failed.is_none() && !status.is_witness;
            let status =
                if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
            reporter.set_service_status(WHOLE_SERVER, status).await;
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    };
    tokio::select! {
        () = watching => {}
        () = handle.stopping() => {
            reporter.set_service_status(WHOLE_SERVER, ServingStatus::NotServing).await;
        }
    }
}
