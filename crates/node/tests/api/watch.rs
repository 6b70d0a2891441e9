//! Tests of watch events, progress notifications and limits.

use std::net::TcpListener;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb::event::EventType;
use althing_node::{Listeners, MemberAddress, Node, Settings};
use pb::watch_client::WatchClient;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::{Server, wait_until, within_timeout};

struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Stream {
    async fn open(server: &Server) -> Self {
        Self::open_with(server, |_| {}).await
    }

    async fn open_with(
        server: &Server,
        change: impl FnOnce(&mut tonic::metadata::MetadataMap),
    ) -> Self {
        let (requests, stream) = mpsc::channel(16);
        let mut request = tonic::Request::new(ReceiverStream::new(stream));
        change(request.metadata_mut());
        let mut client =
            WatchClient::new(server.channel().await).max_decoding_message_size(1 << 30);
        let responses = client.watch(request).await.expect("the call succeeds").into_inner();
        Self { requests, responses }
    }

    async fn send(&self, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.expect("the stream is open");
    }

    /// Creates a watch and returns its ID and the revision in the response.
    async fn create(&mut self, request: pb::WatchCreateRequest) -> (i64, i64) {
        self.send(RequestUnion::CreateRequest(request)).await;
        let response = self.next().await;
        assert!(
            response.created && !response.canceled && response.events.is_empty(),
            "{response:?}"
        );
        (response.watch_id, response.header.expect("a header").revision)
    }

    async fn next(&mut self) -> pb::WatchResponse {
        self.try_next().await.expect("the stream goes on")
    }

    async fn try_next(&mut self) -> Result<pb::WatchResponse, Status> {
        let response = within_timeout("a watch response", self.responses.message()).await?;
        Ok(response.expect("the stream goes on"))
    }

    /// Returns the next `count` events, formatted as text.
    async fn received(&mut self, count: usize) -> Vec<String> {
        let mut received = Vec::new();
        while received.len() < count {
            let response = self.next().await;
            assert!(!response.canceled && !response.created, "{response:?}");
            received.extend(response.events.iter().map(describe));
        }
        assert_eq!(received.len(), count, "{received:?}");
        received
    }
}

fn describe(event: &althing_etcd_api::mvccpb::Event) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let kv = event.kv.as_ref().expect("every event has a key");
    let before = event.prev_kv.as_ref().map_or_else(|| "-".to_owned(), |kv| text(&kv.value));
    let after = if event.r#type() == EventType::Put { text(&kv.value) } else { "-".to_owned() };
    format!("{} {} {before}>{after}", kv.mod_revision, text(&kv.key))
}

fn watch(key: &str, range_end: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        start_revision,
        ..Default::default()
    }
}

#[tokio::test]
async fn a_watch_receives_new_events() {
    let server = Server::start().await;
    server.put("a", "before").await;
    let mut stream = Stream::open(&server).await;
    let (id, revision) = stream.create(watch("a", "", 0)).await;
    assert_eq!((id, revision), (0, 3));
    server.put("b", "not asked for").await;
    server.put("a", "1").await;
    server.delete("a", "").await;
    assert_eq!(stream.received(2).await, ["5 a ->1", "6 a ->-"]);
}

#[tokio::test]
async fn a_watch_from_the_past_catches_up_and_goes_on() {
    let server = Server::start().await;
    for number in 1..=3 {
        server.put("a", &number.to_string()).await;
    }
    let mut stream = Stream::open(&server).await;
    let request = pb::WatchCreateRequest { prev_kv: true, ..watch("", "\0", 4) };
    stream.create(request).await;
    assert_eq!(stream.received(2).await, ["4 a 1>2", "5 a 2>3"]);
    server.put("b", "1").await;
    assert_eq!(stream.received(1).await, ["6 b ->1"]);
}

#[tokio::test]
async fn watches_of_one_key_share_events_but_keep_their_options() {
    let server = Server::start().await;
    server.put("a", "1").await;
    server.put("a", "2").await;
    server.delete("a", "").await;
    let plain = watch("a", "", 4);
    let no_put = vec![FilterType::Noput.into()];
    let with_previous = pb::WatchCreateRequest { prev_kv: true, ..plain.clone() };
    let check = async |request: &pb::WatchCreateRequest, expected: &[&str]| {
        let mut stream = Stream::open(&server).await;
        stream.create(request.clone()).await;
        assert_eq!(stream.received(expected.len()).await, expected);
    };
    check(&plain, &["4 a ->2", "5 a ->-"]).await;
    check(&with_previous, &["4 a 1>2", "5 a 2>-"]).await;
    check(&pb::WatchCreateRequest { filters: no_put, ..plain.clone() }, &["5 a ->-"]).await;
    // The first watch's batch ends before this write.
    server.put("a", "3").await;
    check(&plain, &["4 a ->2", "5 a ->-", "6 a ->3"]).await;
    let mut kv = pb::kv_client::KvClient::new(server.channel().await);
    kv.compact(pb::CompactionRequest { revision: 4, physical: false }).await.expect("it exists");
    check(&with_previous, &["4 a ->2", "5 a 2>-", "6 a ->3"]).await;
}

#[tokio::test]
async fn a_watch_of_the_future_waits_for_it() {
    let server = Server::start().await;
    let mut stream = Stream::open(&server).await;
    stream.create(watch("a", "", 5)).await;
    for number in 3..=6 {
        assert_eq!(server.put("a", &number.to_string()).await, number);
    }
    assert_eq!(stream.received(2).await, ["5 a ->5", "6 a ->6"]);
}

#[tokio::test]
async fn filters_omit_their_event_type() {
    let server = Server::start().await;
    let mut stream = Stream::open(&server).await;
    for filter in [FilterType::Noput, FilterType::Nodelete] {
        let filters = vec![filter.into()];
        stream.create(pb::WatchCreateRequest { filters, ..watch("a", "", 0) }).await;
    }
    server.put("a", "1").await;
    server.delete("a", "").await;
    let mut received: Vec<(i64, String)> = Vec::new();
    while received.len() < 2 {
        let response = stream.next().await;
        received.extend(response.events.iter().map(|event| (response.watch_id, describe(event))));
    }
    received.sort();
    assert_eq!(received, [(0, "4 a ->-".to_owned()), (1, "3 a ->1".to_owned())]);
}

#[tokio::test]
async fn all_events_of_a_revision_come_in_one_response() {
    let server = Server::start().await;
    for number in 0..300 {
        server.put(&format!("k{number:03}"), &"x".repeat(2_000)).await;
    }
    let mut stream = Stream::open(&server).await;
    stream.create(watch("k", "l", 0)).await;
    let revision = server.delete("k", "l").await;
    let response = stream.next().await;
    assert_eq!(response.events.len(), 300);
    assert_eq!(response.header.expect("a header").revision, revision);

    // History arrives in several batches, none of which splits a revision.
    let mut past = Stream::open(&server).await;
    past.create(pb::WatchCreateRequest { prev_kv: true, ..watch("k", "l", 2) }).await;
    let mut puts = 0;
    let mut deletes = 0;
    let mut responses = 0;
    while deletes == 0 {
        let response = past.next().await;
        responses += 1;
        puts += response.events.iter().filter(|event| event.r#type() == EventType::Put).count();
        deletes = response.events.len();
        deletes -= response.events.iter().filter(|event| event.r#type() == EventType::Put).count();
    }
    assert_eq!((puts, deletes), (300, 300));
    assert!(responses > 1, "600,000 bytes need several batches");
}

#[tokio::test]
async fn large_responses_are_fragmented_on_request() {
    let server = Server::start().await;
    for number in 0..4 {
        server.put(&format!("k{number}"), &"x".repeat(1 << 20)).await;
    }
    let mut stream = Stream::open(&server).await;
    let request = pb::WatchCreateRequest { fragment: true, prev_kv: true, ..watch("k", "l", 0) };
    stream.create(request).await;
    server.delete("k", "l").await;
    let mut parts = Vec::new();
    loop {
        let response = stream.next().await;
        parts.push(response.events.len());
        if !response.fragment {
            break;
        }
    }
    assert_eq!(parts, [1, 1, 1, 1]);
}

#[tokio::test]
async fn a_watch_of_compacted_history_reports_the_compacted_revision() {
    let server = Server::start().await;
    for number in 3..=8 {
        assert_eq!(server.put("a", &number.to_string()).await, number);
    }
    server.compact(6).await;
    let mut stream = Stream::open(&server).await;
    stream.create(watch("a", "", 4)).await;
    let response = stream.next().await;
    assert!(response.canceled && response.events.is_empty(), "{response:?}");
    assert_eq!(response.compact_revision, 6);
    assert!(response.cancel_reason.contains("compacted"), "{response:?}");
    stream.create(watch("a", "", 6)).await;
    assert_eq!(stream.received(3).await, ["6 a ->6", "7 a ->7", "8 a ->8"]);
}

#[tokio::test]
async fn watches_have_ids_and_are_cancelled_individually() {
    let server = Server::start().await;
    let mut stream = Stream::open(&server).await;
    let mut ids = Vec::new();
    for watch_id in [0, 7, 0, 2, 0] {
        ids.push(stream.create(pb::WatchCreateRequest { watch_id, ..watch("a", "", 0) }).await.0);
    }
    assert_eq!(ids, [0, 7, 1, 2, 3]);
    for request in [
        pb::WatchCreateRequest { watch_id: 7, ..watch("a", "", 0) },
        pb::WatchCreateRequest { watch_id: 8, ..watch("b", "a", 0) },
    ] {
        stream.send(RequestUnion::CreateRequest(request)).await;
        let response = stream.next().await;
        assert!(
            response.created && response.canceled && !response.cancel_reason.is_empty(),
            "{response:?}"
        );
    }
    wait_until("five watches", async || server.metric("althing_mvcc_watcher_total").await == 5.0)
        .await;
    for id in [0, 2, 3, 1] {
        let request = pb::WatchCancelRequest { watch_id: id };
        stream.send(RequestUnion::CancelRequest(request)).await;
        let response = stream.next().await;
        assert!(response.canceled && response.watch_id == id, "{response:?}");
    }
    server.put("a", "1").await;
    let response = stream.next().await;
    assert_eq!((response.watch_id, response.events.len()), (7, 1), "only one is left");
    drop(stream);
    wait_until("no watches", async || server.metric("althing_mvcc_watcher_total").await == 0.0)
        .await;
}

#[tokio::test]
async fn progress_is_reported_after_the_events_it_covers() {
    let server = Server::start().await;
    let mut stream = Stream::open(&server).await;
    stream.create(watch("a", "", 0)).await;
    stream.create(watch("b", "", 2)).await;
    for round in 0..20 {
        let written = server.put("a", &round.to_string()).await;
        stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
        let mut last = 0;
        loop {
            let response = stream.next().await;
            if response.watch_id == -1 {
                assert!(response.events.is_empty());
                assert_eq!(response.header.expect("a header").revision, written);
                break;
            }
            last = response.events[0].kv.as_ref().expect("a key").mod_revision;
        }
        assert_eq!(last, written, "the event came first");
    }
}

#[tokio::test]
async fn a_watch_of_the_future_makes_no_progress_before_it_has_begun() {
    let server = Server::start_with(|settings| {
        settings.limits.watch_progress_interval = Duration::from_millis(20);
    })
    .await;
    let mut stream = Stream::open(&server).await;
    let request = pb::WatchCreateRequest { progress_notify: true, ..watch("a", "", 5) };
    stream.create(request).await;
    stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    assert!(timeout(Duration::from_millis(200), stream.next()).await.is_err(), "no progress yet");
    for revision in 3..=4 {
        assert_eq!(server.put("b", "unwatched").await, revision);
    }
    // Expect both the requested and the periodic progress notification.
    let mut asked = false;
    let mut by_itself = false;
    while !(asked && by_itself) {
        let response = stream.next().await;
        assert_eq!((response.events.len(), response.header.expect("a header").revision), (0, 4));
        asked |= response.watch_id == -1;
        by_itself |= response.watch_id != -1;
    }
}

#[tokio::test]
async fn periodic_progress_is_sent_only_on_request() {
    let server = Server::start_with(|settings| {
        settings.limits.watch_progress_interval = Duration::from_millis(20);
    })
    .await;
    let mut stream = Stream::open(&server).await;
    stream.create(watch("a", "", 0)).await;
    let request = pb::WatchCreateRequest { progress_notify: true, ..watch("a", "", 0) };
    let (id, _) = stream.create(request).await;
    let revision = server.put("b", "unwatched").await;
    loop {
        let response = stream.next().await;
        assert_eq!((response.watch_id, response.events.len()), (id, 0));
        if response.header.expect("a header").revision == revision {
            break;
        }
    }
}

#[tokio::test]
async fn a_watcher_that_does_not_read_is_not_waited_for_and_misses_nothing() {
    let server = Server::start().await;
    let mut slow = Stream::open(&server).await;
    slow.create(watch("k", "", 0)).await;
    let value = "x".repeat(100_000);
    // The total is far larger than the flow-control windows and socket buffers.
    let first = server.put("k", &value).await;
    for _ in 1..200 {
        server.put("k", &value).await;
    }
    let mut next = first;
    while next < first + 200 {
        for event in slow.next().await.events {
            assert_eq!(event.kv.expect("a key").mod_revision, next, "one after the other");
            next += 1;
        }
    }
}

#[tokio::test]
async fn a_slow_watcher_is_cancelled_by_a_compaction() {
    let server = Server::start().await;
    let mut slow = Stream::open(&server).await;
    slow.create(watch("k", "", 0)).await;
    let value = "x".repeat(100_000);
    let mut last = 0;
    for _ in 0..200 {
        last = server.put("k", &value).await;
    }
    server.compact(last).await;
    let mut received = 0;
    let end = loop {
        let response = slow.next().await;
        if response.canceled {
            break response;
        }
        for event in response.events {
            received = event.kv.expect("a key").mod_revision;
        }
    };
    assert_eq!(end.compact_revision, last);
    assert!(received < last, "it was too slow to see the last one");
}

#[tokio::test]
async fn a_stream_that_needs_a_leader_ends_without_one() {
    let bind = || TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let peers = ["a", "b"].map(|name| (name, bind()));
    let members = peers.each_ref().map(|(name, peer)| MemberAddress {
        name: (*name).to_owned(),
        peer: peer.local_addr().expect("it is bound").to_string(),
    });
    // Start both nodes together, because one alone cannot bootstrap the cluster.
    let [a, b] = peers.map(|(name, peer)| {
        let data = tempfile::TempDir::new().expect("there is room for a folder");
        let mut settings = Settings::new(name, data.path(), members.to_vec());
        settings.limits.leader_check_interval = Duration::from_millis(20);
        settings.limits.shutdown_grace = Duration::from_millis(50);
        let address = peer.local_addr().expect("it is bound");
        let listeners = Listeners { client: bind(), peer };
        // The runtime would wait for ever for a blocking task whose peer has not started.
        let (started, server) = oneshot::channel();
        std::thread::spawn(move || {
            let node = Node::start(settings.clone(), listeners).expect("the node starts");
            let _ = started.send(Server { node, settings, peer: address, data });
        });
        server
    });
    let started = within_timeout("both nodes", async { tokio::try_join!(a, b) }).await;
    let (server, other) = started.expect("they start");
    assert!(!server.exists("a").await, "the read makes the node catch up");
    let mut stream = Stream::open_with(&server, |metadata| {
        metadata.insert("hasleader", "true".parse().expect("a value"));
    })
    .await;
    stream.create(watch("a", "", 0)).await;
    tokio::task::spawn_blocking(move || drop(other)).await.expect("it stops");
    let error = stream.try_next().await.expect_err("there is no leader");
    assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: no leader"));
}

#[tokio::test]
async fn a_stream_has_a_bounded_number_of_watches() {
    let server = Server::start_with(|settings| settings.limits.watches_per_stream = 3).await;
    let mut stream = Stream::open(&server).await;
    for _ in 0..3 {
        stream.create(watch("a", "", 0)).await;
    }
    stream.send(RequestUnion::CreateRequest(watch("a", "", 0))).await;
    let response = stream.next().await;
    assert!(response.canceled && response.cancel_reason.contains("too many"), "{response:?}");
}

#[tokio::test]
async fn a_server_has_a_bounded_number_of_watches() {
    let server = Server::start_with(|settings| settings.limits.watches = 2).await;
    let mut streams = [Stream::open(&server).await, Stream::open(&server).await];
    for stream in &mut streams {
        stream.create(watch("a", "", 0)).await;
    }
    streams[0].send(RequestUnion::CreateRequest(watch("a", "", 0))).await;
    let response = streams[0].next().await;
    assert!(response.canceled && response.cancel_reason.contains("on this server"), "{response:?}");
    let [rest, gone] = streams;
    drop(gone);
    wait_until("a free watch slot", async || {
        server.metric("althing_mvcc_watcher_total").await == 1.0
    })
    .await;
    let mut rest = rest;
    rest.create(watch("a", "", 0)).await;
}

#[tokio::test]
async fn a_shutdown_ends_watch_streams_immediately() {
    let server = Server::start().await;
    let mut stream = Stream::open(&server).await;
    stream.create(watch("a", "", 0)).await;
    let stopping = tokio::task::spawn_blocking(move || drop(server));
    let error = stream.try_next().await.expect_err("the node stops");
    assert_eq!(error.code(), Code::Unavailable);
    stopping.await.expect("it stops");
}
