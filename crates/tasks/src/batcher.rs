//! Joins concurrent requests into one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::engine::BATCH_BYTES_MAX;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// Maximum items in one request. PostgreSQL holds a lock for each.
const BATCH_ITEMS_MAX: usize = 128;
/// The longest wait of an item, which includes the requests before its own.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);

type BatchRequestFn<I, O> =
    dyn Fn(Vec<I>) -> BoxFuture<'static, Vec<Result<O, Error>>> + Send + Sync;
type ReplySender<O> = oneshot::Sender<Result<O, Error>>;

/// Makes one request at a time, with the items that have arrived during the last.
pub(crate) struct Batcher<I, O> {
    request: Arc<BatchRequestFn<I, O>>,
    state: Arc<Mutex<State<I, O>>>,
    linger: Option<Duration>,
}

struct State<I, O> {
    /// Each item has its size. The callers wait, which bounds their number.
    waiting: VecDeque<(I, usize, ReplySender<O>)>,
    /// The task that makes the requests. It ends early if its runtime shuts down.
    task: Option<AbortHandle>,
}

impl<I: Send + 'static, O: Send + 'static> Batcher<I, O> {
    /// `request` gets a clone of `context`, and returns one result for each item.
    pub(crate) fn new<C, F>(context: &C, request: fn(C, Vec<I>) -> F) -> Self
    where
        C: Clone + Send + Sync + 'static,
        F: Future<Output = Vec<Result<O, Error>>> + Send + 'static,
    {
        let context = context.clone();
        Self {
            request: Arc::new(move |items| Box::pin(request(context.clone(), items))),
            state: Arc::new(Mutex::new(State { waiting: VecDeque::new(), task: None })),
            linger: None,
        }
    }

    /// Gathers items for this time before each request, for work that no client waits for.
    pub(crate) fn with_linger(self, time: Duration) -> Self {
        Self { linger: Some(time), ..self }
    }

    pub(crate) async fn submit(&self, item: I, bytes: usize) -> Result<O, Error> {
        let (reply, result) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.waiting.push_back((item, bytes, reply));
            if state.task.as_ref().is_none_or(AbortHandle::is_finished) {
                let task = althing_spawn::task(send_batches(
                    self.request.clone(),
                    self.state.clone(),
                    self.linger,
                ));
                state.task = Some(task.abort_handle());
            }
        }

        match timeout(SUBMIT_TIMEOUT, result).await {
            Ok(Ok(result)) => result,
            _ => Err(Error::new(ErrorKind::Unknown, "the engine has not responded in time")),
        }
    }
}

async fn send_batches<I, O>(
    request: Arc<BatchRequestFn<I, O>>,
    state: Arc<Mutex<State<I, O>>>,
    linger: Option<Duration>,
) {
    loop {
        match linger.filter(|_| state.lock().waiting.len() < BATCH_ITEMS_MAX / 2) {
            Some(time) => tokio::time::sleep(time).await,
            // The tasks that are ready add their items first.
            None => tokio::task::yield_now().await,
        }

        let (items, replies) = state.lock().take_next_batch();
        if items.is_empty() {
            return;
        }

        for (reply, result) in replies.into_iter().zip(request(items).await) {
            // The caller may have stopped waiting.
            let _ = reply.send(result);
        }
    }
}

impl<I, O> State<I, O> {
    fn take_next_batch(&mut self) -> (Vec<I>, Vec<ReplySender<O>>) {
        self.waiting.retain(|(_, _, reply)| !reply.is_closed());
        self.task.take_if(|_| self.waiting.is_empty());

        let mut bytes = 0;
        let fitting = self.waiting.iter().take(BATCH_ITEMS_MAX).take_while(|(_, size, _)| {
            let has_room = bytes < BATCH_BYTES_MAX;
            bytes += size;
            has_room
        });

        let count = fitting.count();
        self.waiting.drain(..count).map(|(item, _, reply)| (item, reply)).unzip()
    }
}
