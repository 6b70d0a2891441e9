//! gRPC requests that are compressed with gzip.

use std::io::Read as _;

use althing_etcd_api::etcdserverpb as pb;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::Server;

fn framed(flag: u8, payload: &[u8]) -> Vec<u8> {
    [&[flag][..], &(payload.len() as u32).to_be_bytes(), payload].concat()
}

fn compressed(message: &impl Message) -> Vec<u8> {
    let plain = message.encode_to_vec();
    let mut payload = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(&plain[..], flate2::Compression::fast());
    encoder.read_to_end(&mut payload).expect("memory is readable");
    framed(1, &payload)
}

fn put(bytes: usize) -> Vec<u8> {
    compressed(&pb::PutRequest {
        key: "k".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    })
}

/// Returns the status and the length of the response body.
async fn call(server: &Server, method: &str, body: Vec<u8>) -> (Status, usize) {
    let request = http::Request::post(format!("/etcdserverpb.{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", "gzip")
        .body(tonic::body::Body::new(Full::new(Bytes::from(body))));
    let response = server.channel().await.oneshot(request.expect("a valid request")).await;
    let (head, body) = response.expect("a response").into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return (status, 0);
    }
    let body = body.collect().await.expect("a complete body");
    (body.trailers().and_then(Status::from_header_map).expect("a status"), body.to_bytes().len())
}

#[tokio::test]
async fn compressed_calls_and_streams_are_served() {
    let server = Server::start().await;
    assert_eq!(call(&server, "KV/Put", put(1000)).await.0.code(), Code::Ok);
    assert!(server.exists("k").await);
    let renewal = pb::LeaseKeepAliveRequest { id: 404 };
    let (_, one) = call(&server, "Lease/LeaseKeepAlive", compressed(&renewal)).await;
    let mixed = [compressed(&renewal), framed(0, &renewal.encode_to_vec())].concat();
    let (status, four) = call(&server, "Lease/LeaseKeepAlive", mixed.repeat(2)).await;
    assert_eq!((status.code(), four), (Code::Ok, 4 * one));
    for damaged in [framed(1, b"not gzip"), put(1000)[..12].to_vec()] {
        assert_eq!(call(&server, "KV/Put", damaged).await.0.code(), Code::Internal);
    }
}

#[tokio::test]
async fn limits_count_the_decompressed_size() {
    let server = Server::start_with(|settings| settings.limits.request_bytes = 100_000).await;
    for (bytes, reason) in [(200_000, "too many bytes"), (3 << 20, "larger than max")] {
        let (status, _) = call(&server, "KV/Put", put(bytes)).await;
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        assert!(status.message().contains(reason), "{status}");
    }
}
