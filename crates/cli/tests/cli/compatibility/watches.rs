//! Cases for the Watch service. The batching of events into responses is not compared, because the
//! protocol does not specify it.

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb::Event;
use pb::kv_client::KvClient;
use pb::watch_client::WatchClient;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::compatibility::{Recorder, in_time};

const CALL: &str = "Watch.Watch";

struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    client: WatchClient<Channel>,
    /// Holds the requests until the first read. etcd sends the stream's headers only with its first
    /// response, so opening blocks until a request is sent.
    unopened: Option<ReceiverStream<pb::WatchRequest>>,
    responses: Option<Streaming<pb::WatchResponse>>,
}

impl Stream {
    fn open(recorder: &Recorder) -> Self {
        let (requests, stream) = mpsc::channel(16);
        let client = WatchClient::new(recorder.channel());
        let unopened = Some(ReceiverStream::new(stream));
        Self { requests, client, unopened, responses: None }
    }

    async fn next(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        if let Some(requests) = self.unopened.take() {
            self.responses = Some(in_time(self.client.watch(requests)).await?.into_inner());
        }
        in_time(self.responses.as_mut().expect("it is open").message()).await
    }

    async fn ask(&mut self, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.expect("the stream is open");
    }

    /// Sends a request and records the next response.
    async fn record(&mut self, recorder: &mut Recorder, case: &'static str, request: RequestUnion) {
        self.ask(request).await;
        recorder.message(CALL, case, self.next().await);
    }

    async fn create(
        &mut self,
        recorder: &mut Recorder,
        case: &'static str,
        request: pb::WatchCreateRequest,
    ) {
        self.record(recorder, case, RequestUnion::CreateRequest(request)).await;
    }

    /// Records `count` events, however they are batched.
    async fn events(&mut self, recorder: &mut Recorder, case: &'static str, count: usize) {
        let mut events: Vec<Event> = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            let Ok(Some(response)) = response else {
                recorder.message::<Event>(CALL, case, response.map(|_| None));
                return;
            };
            events.extend(response.events);
        }
        for event in events {
            recorder.message(CALL, case, Ok(Some(event)));
        }
    }
}

fn watch(key: &str, range_end: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        start_revision,
        ..Default::default()
    }
}

async fn write(recorder: &Recorder, key: &str) -> i64 {
    let request =
        pb::PutRequest { key: key.to_owned().into(), value: "w".into(), ..Default::default() };
    let response =
        KvClient::new(recorder.channel()).put(request).await.expect("the write succeeds");
    response.into_inner().header.expect("a header").revision
}

async fn erase(recorder: &Recorder, key: &str) -> i64 {
    let request = pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    let response =
        KvClient::new(recorder.channel()).delete_range(request).await.expect("it is done");
    response.into_inner().header.expect("a header").revision
}

pub(crate) async fn record(recorder: &mut Recorder) {
    events(recorder).await;
    management(recorder).await;
    history(recorder).await;
}

async fn events(recorder: &mut Recorder) {
    let mut stream = Stream::open(recorder);
    stream
        .create(recorder, "created", pb::WatchCreateRequest { prev_kv: true, ..watch("w", "x", 0) })
        .await;
    write(recorder, "w/1").await;
    write(recorder, "w/1").await;
    write(recorder, "other").await;
    erase(recorder, "w/1").await;
    stream.events(recorder, "written, again, and deleted", 3).await;
    for (case, filter) in [("no writes", FilterType::Noput), ("no deletions", FilterType::Nodelete)]
    {
        let mut stream = Stream::open(recorder);
        let request = pb::WatchCreateRequest { filters: vec![filter.into()], ..watch("w", "x", 0) };
        stream.create(recorder, case, request).await;
        write(recorder, "w/2").await;
        erase(recorder, "w/2").await;
        stream.events(recorder, case, 1).await;
    }
    let mut stream = Stream::open(recorder);
    stream.create(recorder, "no key is the least key", watch("", "", 0)).await;
    let mut stream = Stream::open(recorder);
    stream.create(recorder, "everything", watch("", "\0", 0)).await;
    write(recorder, "anything").await;
    stream.events(recorder, "everything", 1).await;
}

async fn management(recorder: &mut Recorder) {
    let mut stream = Stream::open(recorder);
    for (case, watch_id) in [("the first number", 0), ("a number given", 7), ("the next number", 0)]
    {
        let request = pb::WatchCreateRequest { watch_id, ..watch("m", "", 0) };
        stream.create(recorder, case, request).await;
    }
    let taken = pb::WatchCreateRequest { watch_id: 7, ..watch("m", "", 0) };
    stream.create(recorder, "a number that is taken", taken).await;
    stream.create(recorder, "a range that no key is in", watch("m", "a", 0)).await;
    let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    stream.record(recorder, "progress", progress).await;
    let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 7 });
    stream.record(recorder, "canceled", cancel).await;
    // Cancelling an unknown watch has no response, so the next response belongs to the next
    // request.
    let nothing = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 99 });
    stream.ask(nothing).await;
    stream.create(recorder, "after a cancellation of nothing", watch("m", "", 0)).await;
}

async fn history(recorder: &mut Recorder) {
    let first = write(recorder, "h").await;
    write(recorder, "h").await;
    let deleted = erase(recorder, "h").await;
    write(recorder, "h").await;
    let mut stream = Stream::open(recorder);
    stream.create(recorder, "from the past", watch("h", "", first)).await;
    stream.events(recorder, "from the past", 4).await;
    let mut stream = Stream::open(recorder);
    let next = write(recorder, "unrelated").await + 2;
    stream.create(recorder, "from the future", watch("h", "", next)).await;
    write(recorder, "h").await;
    write(recorder, "h").await;
    stream.events(recorder, "from the future", 1).await;

    let request = pb::CompactionRequest { revision: deleted, physical: true };
    let compacted = KvClient::new(recorder.channel()).compact(request).await;
    recorder.response("KV.Compact", "up to a deletion", compacted);
    let mut stream = Stream::open(recorder);
    stream.create(recorder, "from before the compacted revision", watch("h", "", first)).await;
    let response = stream.next().await.expect("the stream goes on");
    let response = response.expect("the stream goes on");
    recorder.message(CALL, "a compacted revision", Ok(Some(response)));
    let mut stream = Stream::open(recorder);
    stream.create(recorder, "from after the compacted revision", watch("h", "", deleted + 1)).await;
    stream.events(recorder, "from after the compacted revision", 3).await;
}
