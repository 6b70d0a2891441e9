//! Tests of the download of a backup.

use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use pb::maintenance_client::MaintenanceClient;
use tonic::Code;

use crate::Server;

#[tokio::test]
#[ignore = "needs soak"]
async fn a_backup_that_the_server_has_given_up_ends_with_an_error() {
    let server = Server::start().await;
    // More than the buffers of both sides hold.
    for key in 0..32 {
        server.put(&key.to_string(), &"x".repeat(1 << 20)).await;
    }
    let mut client = MaintenanceClient::new(server.channel().await);
    let response = client.snapshot(pb::SnapshotRequest::default()).await;
    let mut download = response.expect("it starts").into_inner();

    // The server waits for a minute.
    tokio::time::sleep(Duration::from_secs(75)).await;
    let error = loop {
        match download.message().await {
            Ok(message) => assert!(message.is_some(), "it ends as if it were whole"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), Code::Aborted, "{error}");
}
