//! Tests of the gRPC health and reflection services.

use std::net::TcpListener;

use althing_node::client::serve_monitoring;
use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::{Server, within_timeout};

#[tokio::test]
async fn grpc_health_reports_serving_until_shutdown() {
    let server = Server::start().await;
    let mut client = HealthClient::new(server.channel().await);
    let all = HealthCheckRequest { service: String::new() };
    let is = |response: HealthCheckResponse| response.status();
    let mut seen = client.watch(all.clone()).await.expect("the call succeeds").into_inner();
    while is(within_timeout("a health status", seen.next())
        .await
        .expect("a health status")
        .expect("a health status"))
        != ServingStatus::Serving
    {}
    let checked = client.check(all).await.expect("the call succeeds").into_inner();
    assert_eq!(checked.status(), ServingStatus::Serving);
    let stranger = HealthCheckRequest { service: "stranger".to_owned() };
    assert_eq!(client.check(stranger).await.expect_err("not here").code(), Code::NotFound);

    let stopping = tokio::task::spawn_blocking(move || drop(server));
    let update = within_timeout("the final health status", seen.next()).await;
    let is_serving = |response: HealthCheckResponse| response.status() == ServingStatus::Serving;
    assert!(!update.is_some_and(|update| update.is_ok_and(is_serving)), "it stops");
    stopping.await.expect("it stops");
}

/// Kubernetes probes use gRPC and cannot present a client certificate.
#[tokio::test]
async fn the_monitoring_port_serves_grpc_health() {
    let server = Server::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let address = format!("http://{}", listener.local_addr().expect("it is bound"));
    let serving = serve_monitoring(listener, server.node.handle().clone(), std::future::pending());
    let serving = tokio::spawn(serving);
    let channel = Channel::from_shared(address).expect("an address").connect().await;
    let mut client = HealthClient::new(channel.expect("it listens"));
    let all = HealthCheckRequest { service: String::new() };
    let mut updates = client.watch(all).await.expect("the call succeeds").into_inner();
    while within_timeout("a health status", updates.next())
        .await
        .expect("a health status")
        .expect("a health status")
        .status()
        != ServingStatus::Serving
    {}
    serving.abort();
}

#[tokio::test]
async fn reflection_lists_the_services() {
    let server = Server::start().await;
    let mut client = ServerReflectionClient::new(server.channel().await);
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let responses = client.server_reflection_info(tokio_stream::iter([request])).await;
    let response =
        within_timeout("its services", responses.expect("the call succeeds").into_inner().next())
            .await;
    let response = response.expect("a response").expect("a response").message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = response else {
        panic!("it was asked for its services: {response:?}");
    };
    let names: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
    for name in ["etcdserverpb.KV", "etcdserverpb.Watch", "v3lockpb.Lock", "v3electionpb.Election"]
    {
        assert!(names.iter().any(|known| known == name), "{name} is not among {names:?}");
    }
}

#[tokio::test]
async fn stopping_releases_the_data_folder() {
    let mut server = Server::start().await;
    for _ in 0..20 {
        // Stopping must wait for background work that the first writes start.
        server = server.restart().await;
        server.put("written", "").await;
    }
}
