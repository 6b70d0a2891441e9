//! Multiplexes any number of watches over one gRPC stream.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_etcd_api::etcdserverpb::watch_client::WatchClient;
use althing_etcd_api::etcdserverpb::watch_request::RequestUnion;
use althing_etcd_api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use althing_etcd_api::mvccpb::Event;
use althing_etcd_client::{Channel, Client, RESPONSE_BYTES_MAX, Retry, require_leader};
use futures_util::stream::{self, Stream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::connection::Connection;
use super::store::Heard;
use crate::Error;

/// Maximum wait for an event. The caller then reads again, in case an event was lost.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause after a cancelled watch. It keeps callers from recreating watches in a tight loop.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of unread responses per subscription. A subscription that exceeds it is closed.
const ANSWERS_MAX: usize = 64;

/// Creates watches on one shared stream, and replaces that stream when it fails.
#[derive(Debug)]
pub(super) struct Watches {
    /// A dedicated connection, so that events do not queue behind large responses.
    connection: Connection,
    heard: Arc<Heard>,
    feed: Mutex<Option<Arc<Feed>>>,
}

impl Watches {
    pub(super) fn new(client: &Client, heard: &Arc<Heard>) -> Self {
        let connection = Connection::new(client, 0);
        Self { connection, heard: heard.clone(), feed: Mutex::default() }
    }

    /// Creates watches that report all later events. The caller reads the current state afterwards.
    ///
    /// Watches never start at a past revision, because etcd delays a watch that has to catch up by
    /// up to 100 ms.
    pub(super) async fn begin(&self, watched: &[WatchCreateRequest]) -> Result<Watching, Error> {
        let begin = async |channel| self.begin_on(channel, watched).await.map(Response::new);
        self.connection.call(Retry::Safe, begin).await
    }

    async fn begin_on(
        &self,
        channel: Channel,
        watched: &[WatchCreateRequest],
    ) -> Result<Watching, Status> {
        loop {
            let (feed, is_new) = self.feed(&channel);
            let begun = Watching::begin(feed, watched).await;
            // A reused stream may have been closed, or opened with a token that has since expired.
            if is_new || begun.is_ok() {
                return begun;
            }
        }
    }

    /// Returns the shared stream, and whether this call opened it.
    fn feed(&self, channel: &Channel) -> (Arc<Feed>, bool) {
        let mut current = lock(&self.feed);
        if let Some(feed) = current.as_ref().filter(|feed| feed.is_open()) {
            return (feed.clone(), false);
        }
        let feed = Arc::new(Feed::open(channel.clone(), self.heard.clone()));
        *current = Some(feed.clone());
        (feed, true)
    }
}

/// A gRPC watch stream. Dropping it closes the stream.
#[derive(Debug)]
struct Feed {
    /// Unbounded, because a watch sends at most two requests, and no watch is added after one has
    /// timed out.
    requests: mpsc::UnboundedSender<WatchRequest>,
    routes: Arc<Mutex<Routes>>,
    reader: AbortHandle,
}

/// Routes the responses of a stream to subscriptions.
#[derive(Debug, Default)]
struct Routes {
    /// Whether new watches may use the stream.
    is_open: bool,
    last_id: i64,
    ends: HashMap<i64, mpsc::Sender<WatchResponse>>,
    /// The watches that the server has not confirmed yet. It confirms them in this order, and omits
    /// the ID when it rejects one.
    asked: VecDeque<i64>,
    /// The status that ended the stream, if any.
    failure: Option<Status>,
}

impl Feed {
    /// Opens the stream in a task, because the server may not respond before the first request.
    fn open(channel: Channel, heard: Arc<Heard>) -> Self {
        let (requests, mut taken) = mpsc::unbounded_channel();
        let request = require_leader(stream::poll_fn(move |context| taken.poll_recv(context)));
        let routes = Arc::new(Mutex::new(Routes { is_open: true, ..Routes::default() }));
        let served = Served(routes.clone());
        let reader = tokio::spawn(async move {
            let ended = read(channel, request, &served.0, &heard).await;
            lock(&served.0).failure = ended.err();
        });
        Self { requests, routes, reader: reader.abort_handle() }
    }

    /// Returns whether new watches may use the stream.
    fn is_open(&self) -> bool {
        lock(&self.routes).is_open
    }

    /// Requests watches whose responses go to `sender`, and returns their IDs. Does nothing if the
    /// stream is closed.
    fn create(
        &self,
        watched: &[WatchCreateRequest],
        end: &mpsc::Sender<WatchResponse>,
    ) -> Vec<i64> {
        let mut routes = lock(&self.routes);
        if !routes.is_open {
            return Vec::new();
        }
        let create = |create: &WatchCreateRequest| {
            let watch_id = routes.expect(end.clone());
            let create = WatchCreateRequest { watch_id, ..create.clone() };
            self.ask(RequestUnion::CreateRequest(create));
            watch_id
        };
        watched.iter().map(create).collect()
    }

    /// Ignores a closed channel, because the reader task then ends and notifies all subscriptions.
    fn ask(&self, request: RequestUnion) {
        let _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Closes all subscriptions when dropped, even if the reader task is cancelled with its runtime.
struct Served(Arc<Mutex<Routes>>);

impl Drop for Served {
    fn drop(&mut self) {
        let mut routes = lock(&self.0);
        *routes = Routes { failure: routes.failure.take(), ..Routes::default() };
    }
}

/// Dispatches responses until the stream ends.
async fn read(
    channel: Channel,
    requests: Request<impl Stream<Item = WatchRequest> + Send + 'static>,
    routes: &Mutex<Routes>,
    heard: &Heard,
) -> Result<(), Status> {
    let mut stub = WatchClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut answers = stub.watch(requests).await?.into_inner();
    while let Some(answer) = answers.message().await? {
        heard.note(answer.header.as_ref());
        lock(routes).hand_out(answer);
    }
    Ok(())
}

impl Routes {
    /// Allocates the ID of a new watch, and routes its responses to `sender`.
    fn expect(&mut self, end: mpsc::Sender<WatchResponse>) -> i64 {
        self.last_id += 1;
        self.ends.insert(self.last_id, end);
        self.asked.push_back(self.last_id);
        self.last_id
    }

    fn hand_out(&mut self, answer: WatchResponse) {
        let asked = if answer.created { self.asked.pop_front() } else { None };
        let id = asked.unwrap_or(answer.watch_id);
        if let Some(end) = self.ends.get(&id)
            && end.try_send(answer).is_err()
        {
            self.ends.remove(&id);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A set of active watches. Dropping it cancels them.
#[derive(Debug)]
pub(super) struct Watching {
    feed: Arc<Feed>,
    ids: Vec<i64>,
    answers: mpsc::Receiver<WatchResponse>,
    /// The number of watches that the server has confirmed.
    begun: usize,
    /// Responses that are not examined yet, including those that arrived before the last
    /// confirmation.
    told: Vec<WatchResponse>,
}

impl Watching {
    async fn begin(feed: Arc<Feed>, watched: &[WatchCreateRequest]) -> Result<Self, Status> {
        let (end, answers) = mpsc::channel(watched.len() + ANSWERS_MAX);
        let ids = feed.create(watched, &end);
        drop(end);
        let mut watching = Self { feed, ids, answers, begun: 0, told: Vec::new() };
        while watching.begun < watched.len() {
            let Some(answer) = watching.answers.recv().await else {
                let closed = || Status::unavailable("the stream was closed");
                return Err(lock(&watching.feed.routes).failure.clone().unwrap_or_else(closed));
            };
            if answer.canceled {
                return Err(Status::unavailable(answer.cancel_reason));
            }
            watching.begun += usize::from(answer.created);
            watching.told.push(answer);
        }
        Ok(watching)
    }

    /// Waits for an event that `is_relevant` accepts. Returns `false` if the watch was cancelled or
    /// [`WAIT_MAX`] has passed; the caller must then read the state again.
    pub(super) async fn told(mut self, concerns: impl Fn(&Event) -> bool + Send + Sync) -> bool {
        let told = async {
            loop {
                if self.told.drain(..).any(|answer| answer.events.iter().any(&concerns)) {
                    return true;
                }
                match self.answers.recv().await {
                    Some(answer) if !answer.canceled => self.told.push(answer),
                    _ => {
                        tokio::time::sleep(PAUSE).await;
                        return false;
                    }
                }
            }
        };
        timeout(WAIT_MAX, told).await.unwrap_or(false)
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let mut routes = lock(&self.feed.routes);
        // New watches must not wait on a server that did not confirm these.
        routes.is_open &= self.begun == self.ids.len();
        for watch_id in &self.ids {
            routes.ends.remove(watch_id);
            // The server needs the cancellation even if the route was already removed.
            let cancel = WatchCancelRequest { watch_id: *watch_id };
            self.feed.ask(RequestUnion::CancelRequest(cancel));
        }
    }
}
