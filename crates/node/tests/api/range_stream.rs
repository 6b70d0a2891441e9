//! Tests of the API that etcd added after 3.5: RangeStream and fields of Status and HashKV.

use althing_etcd_api::etcdserverpb as pb;
use pb::maintenance_client::MaintenanceClient;
use prost::Message as _;
use tonic::{Code, Status, Streaming};

use crate::Server;

fn prefix() -> pb::RangeRequest {
    pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

async fn open(server: &Server, request: pb::RangeRequest) -> Streaming<pb::RangeStreamResponse> {
    server.kv().await.range_stream(request).await.expect("the stream opens").into_inner()
}

async fn read(
    stream: &mut Streaming<pb::RangeStreamResponse>,
) -> Result<Vec<pb::RangeResponse>, Status> {
    let mut chunks = Vec::new();
    while let Some(message) = stream.message().await? {
        chunks.push(message.range_response.expect("a chunk"));
    }
    Ok(chunks)
}

#[tokio::test]
async fn the_merged_chunks_of_a_range_stream_equal_the_range() {
    let server = Server::start().await;
    let mut revision = 0;
    for number in 0..10 {
        revision = server.put(&format!("k/{number}"), &"x".repeat(100_000)).await;
    }
    for (request, count) in [
        (prefix(), 4),
        (pb::RangeRequest { limit: 6, ..prefix() }, 2),
        (pb::RangeRequest { revision: revision - 6, ..prefix() }, 2),
        (pb::RangeRequest { count_only: true, ..prefix() }, 1),
        (pb::RangeRequest { key: "absent".into(), ..Default::default() }, 1),
    ] {
        let whole = server.kv().await.range(request.clone()).await.expect("a range").into_inner();
        let chunks = read(&mut open(&server, request.clone()).await).await.expect("all chunks");
        assert_eq!(chunks.len(), count, "{request:?}");
        assert!(chunks[..count - 1].iter().all(|it| it.header.is_none() && it.count == 0));
        let bytes: Vec<u8> = chunks.iter().flat_map(pb::RangeResponse::encode_to_vec).collect();
        assert!(pb::RangeResponse::decode(&*bytes) == Ok(whole), "{request:?}");
    }
    server.compact(revision).await;
    let compacted = pb::RangeRequest { revision: revision - 1, ..prefix() };
    let error = read(&mut open(&server, compacted).await).await.expect_err("it is compacted");
    assert_eq!(error.code(), Code::OutOfRange);
}

#[tokio::test]
async fn a_range_stream_keeps_its_revision_through_a_delete_and_a_compaction() {
    let server = Server::start().await;
    // More than the flow control windows hold, so that the stream is unfinished during the delete.
    for number in 0..20 {
        server.put(&format!("k/{number}"), &"x".repeat(500_000)).await;
    }
    let mut stream = open(&server, prefix()).await;
    stream.message().await.expect("the first chunk, with one key");
    server.delete("k/", "k0").await;
    server.compact(server.put("later", "").await).await;
    let rest = read(&mut stream).await.expect("all chunks");
    assert_eq!(rest.iter().map(|chunk| chunk.kvs.len()).sum::<usize>(), 19);
}

#[tokio::test]
async fn status_and_hash_have_the_fields_of_etcd_3_6() {
    let server = Server::start_with(|settings| settings.quota_bytes = 1 << 20).await;
    let mut client = MaintenanceClient::new(server.channel().await);
    let status = client.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    assert_eq!((&*status.storage_version, status.db_size_quota), ("3.7.0", 1 << 20));
    assert_eq!(status.downgrade_info, Some(pb::DowngradeInfo::default()));
    let current = server.put("k", "v").await;
    for (revision, hashed) in [(0, current), (current - 1, current - 1)] {
        let response = client.hash_kv(pb::HashKvRequest { revision }).await.expect("a hash");
        assert_eq!(response.get_ref().hash_revision, hashed);
    }
}
