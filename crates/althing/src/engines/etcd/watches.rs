//! Watches: as many as there is something to wait for, over one stream.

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

/// A wait ends after so long even where nothing was told: whoever waits looks again, in case a word
/// was lost.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause after a watch that was cut off, so that nobody begins them in a tight loop.
const PAUSE: Duration = Duration::from_millis(50);
/// More answers than this are not kept for who does not read them: that watch is cut off.
const ANSWERS_MAX: usize = 64;

/// Begins watches, all on one stream while that goes well.
#[derive(Debug)]
pub(super) struct Watches {
    /// Apart from the calls, so that what is told does not wait behind a large answer.
    connection: Connection,
    heard: Arc<Heard>,
    feed: Mutex<Option<Arc<Feed>>>,
}

impl Watches {
    pub(super) fn new(client: &Client, heard: &Arc<Heard>) -> Self {
        let connection = Connection::new(client, 0);
        Self { connection, heard: heard.clone(), feed: Mutex::default() }
    }

    /// Begins to watch. What happens after this is told, so that a look comes next.
    ///
    /// Never from a revision on that is known already: etcd lets watches that have something to
    /// catch up on wait for up to a tenth of a second.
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
            // One that was there may have been cut off, or have been let in with an old token.
            if is_new || begun.is_ok() {
                return begun;
            }
        }
    }

    /// The stream, and whether it was opened for this.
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

/// A stream that carries watches, until it is dropped.
#[derive(Debug)]
struct Feed {
    /// Not bounded: a watch puts two requests there at most, and none begins where one before it
    /// was not answered in time.
    requests: mpsc::UnboundedSender<WatchRequest>,
    routes: Arc<Mutex<Routes>>,
    reader: AbortHandle,
}

/// To whom the answers go.
#[derive(Debug, Default)]
struct Routes {
    /// Whether more watches may begin.
    is_open: bool,
    last_id: i64,
    ends: HashMap<i64, mpsc::Sender<WatchResponse>>,
    /// Those that have not begun yet. They begin in this order, and one that is refused is answered
    /// without its number.
    asked: VecDeque<i64>,
    /// Why there are no more answers, where the member said so.
    failure: Option<Status>,
}

impl Feed {
    /// Does not wait for the member, which may say nothing before it is asked for a watch.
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

    /// Whether more watches may begin.
    fn is_open(&self) -> bool {
        lock(&self.routes).is_open
    }

    /// Asks for watches, whose answers go to this end; their numbers. Where none may begin any
    /// more, the end is dropped.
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

    /// Where nobody takes it any more, the reader ends too and tells everybody.
    fn ask(&self, request: RequestUnion) {
        let _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Those who are told for as long as this lives: also where the reader ends with its runtime they
/// learn that nothing comes any more.
struct Served(Arc<Mutex<Routes>>);

impl Drop for Served {
    fn drop(&mut self) {
        let mut routes = lock(&self.0);
        *routes = Routes { failure: routes.failure.take(), ..Routes::default() };
    }
}

/// Hands out the answers until there are no more.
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
    /// A number for a watch that is asked for now.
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

/// Watches that have begun, until they are dropped.
#[derive(Debug)]
pub(super) struct Watching {
    feed: Arc<Feed>,
    ids: Vec<i64>,
    answers: mpsc::Receiver<WatchResponse>,
    /// How many have begun.
    begun: usize,
    /// What was told while some of them had not begun yet.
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

    /// Waits for an event that `concerns` us; whether there was one. It comes back without where
    /// the watch was cut off, or told nothing for long, since only a new look can tell then.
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
        // Nobody else is to wait for a member that did not answer, or refused.
        routes.is_open &= self.begun == self.ids.len();
        for watch_id in &self.ids {
            routes.ends.remove(watch_id);
            // Also one that is not told any more: the member still tells it.
            let cancel = WatchCancelRequest { watch_id: *watch_id };
            self.feed.ask(RequestUnion::CancelRequest(cancel));
        }
    }
}
