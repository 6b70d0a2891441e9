//! The Watch service, which multiplexes watches over one stream.
//!
//! A stream reads the history for one watch at a time, and only after the client has read the
//! previous response. It therefore buffers one batch of events, however slow the client is. If
//! unread history is compacted, the watch is cancelled with a compaction error.

mod encoding;
mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::pin::pin;
use std::sync::Arc;

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{AccessRequest, Principal, Rejection};
use futures_util::stream::BoxStream;
use pb::watch_request::RequestUnion;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Request, Response, Status, Streaming};

pub(super) use self::encoding::EncodingHint;
use self::encoding::has_many_events;
use self::watcher::{Piece, Wants, Watcher};
use super::beside::beside;
use super::credentials::Credentials;
use super::{Api, REQUEST_BYTES_MAX, status};
use crate::metrics::Method;
use crate::watches::Mailbox;

/// The response stream of a Watch call.
pub(super) type Answers = ReceiverStream<Result<pb::WatchResponse, Status>>;

/// The watch ID of a response that applies to the whole stream.
const ALL: i64 = -1;

/// Maximum number of queued responses. At the limit, the stream reads no further requests.
const READY_MAX: usize = 64;

#[tonic::async_trait]
impl pb::watch_server::Watch for Api {
    type WatchStream = BoxStream<'static, Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let credentials = Credentials::of(&request);
        Ok(EncodingHint::attach(self.watch(credentials, request.into_inner())))
    }
}

impl Api {
    /// Serves a watch stream. If `requests` ends, the watches continue until the response stream is
    /// dropped.
    pub(super) fn watch(
        &self,
        credentials: Credentials,
        requests: impl Stream<Item = Result<pb::WatchRequest, Status>> + Send + 'static,
    ) -> Answers {
        let (answers, stream) = mpsc::channel(1);
        let api = self.clone();
        tokio::spawn(async move {
            let ended = async {
                let caller = match api.door.identify(&credentials).await {
                    // This error is temporary, so fail the stream. Clients do not retry a cancelled
                    // watch.
                    Err(status) if status.code() == Code::Unavailable => return Err(status),
                    caller => caller,
                };
                let watches = Watching::new(api.clone(), caller);
                // Catch up first, so that log replay after a restart is not reported as new events.
                api.door.caught_up().await.map_err(|status| match credentials.requires_leader {
                    true => status,
                    // A client that did not require a leader would abandon its watches after "no
                    // leader". A timeout makes it reconnect.
                    false => Status::unavailable("etcdserver: request timed out"),
                })?;
                api.until_leader_lost(&credentials, pin!(watches.serve(requests, &answers))).await
            };
            if let Err(status) = api.counted(Method::Watch, ended).await {
                // The client may have disconnected.
                let _ = answers.send(Err(status)).await;
            }
        });
        ReceiverStream::new(stream)
    }
}

/// The state of one watch stream.
struct Watching {
    api: Api,
    /// The caller, or the authentication error. As in etcd, each create request receives that
    /// error.
    caller: Result<Principal, Status>,
    mailbox: Arc<Mailbox>,
    watchers: BTreeMap<i64, Watcher>,
    /// IDs of the watches that may have unsent events.
    behind: BTreeSet<i64>,
    /// ID of the watch that was read last. Watches are served round-robin in ID order.
    turn: i64,
    /// Responses to send, in order.
    ready: VecDeque<pb::WatchResponse>,
    next_id: i64,
    /// Whether a progress request is pending. It is answered once all watches have caught up.
    owes_progress: bool,
}

impl Watching {
    fn new(api: Api, caller: Result<Principal, Status>) -> Self {
        api.door.metrics().watch_streams.increment();
        Self {
            api,
            caller,
            mailbox: Arc::default(),
            watchers: BTreeMap::new(),
            behind: BTreeSet::new(),
            turn: 0,
            ready: VecDeque::new(),
            next_id: 0,
            owes_progress: false,
        }
    }

    async fn serve(
        mut self,
        requests: impl Stream<Item = Result<pb::WatchRequest, Status>>,
        answers: &mpsc::Sender<Result<pb::WatchResponse, Status>>,
    ) -> Result<(), Status> {
        let door = self.api.door.clone();
        let mailbox = Arc::clone(&self.mailbox);
        let (mut requests, mut stopping) = (pin!(requests), pin!(door.stopping()));
        let mut is_asking = true;
        let period = self.api.limits.watch_progress_interval;
        let mut progress = interval_at(Instant::now() + period, period);
        let period = self.api.limits.leader_check_interval;
        let mut witness_check = interval_at(Instant::now() + period, period);
        loop {
            if self.ready.is_empty() {
                self.read_on().await?;
            }
            // With nothing to send but more history to scan, yield to other tasks and continue.
            let reads_on = self.ready.is_empty() && !self.behind.is_empty();
            tokio::select! {
                () = tokio::task::yield_now(), if reads_on => {}
                () = answers.closed() => return Ok(()),
                () = &mut stopping => return Err(Status::unavailable("etcdserver: server stopped")),
                permit = answers.reserve(), if !self.ready.is_empty() => {
                    let Ok(permit) = permit else { return Ok(()) };
                    permit.send(Ok(self.ready.pop_front().expect("one is ready")));
                }
                request = requests.next(), if is_asking && self.ready.len() < READY_MAX => {
                    match request {
                        Some(request) => self.request(request?),
                        None => is_asking = false,
                    }
                }
                () = mailbox.filled() => self.collect(),
                _ = progress.tick() => self.tell_progress(),
                _ = witness_check.tick() => door.keeps_keys()?,
            }
        }
    }

    fn request(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(&request),
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.owes_progress = true,
            None => {}
        }
    }

    fn create(&mut self, request: &pb::WatchCreateRequest) {
        let id = request.watch_id;
        let limit = self.api.limits.watches_per_stream;
        let wants = match Wants::of(request) {
            None => Err("mvcc: watcher range is empty"),
            _ if id != 0 && self.watchers.contains_key(&id) => {
                Err("mvcc: duplicate watch ID provided on the WatchStream")
            }
            _ if self.watchers.len() >= limit => Err("etcdserver: too many watches on one stream"),
            _ if self.api.door.metrics().watchers.get() >= self.api.limits.watches => {
                Err("etcdserver: too many watches on this server")
            }
            Some(wants) => Ok(wants),
        };
        let wants = wants.map_err(str::to_owned).and_then(|wants| match self.may(&wants) {
            Ok(()) => Ok(wants),
            Err(status) => {
                self.api.tell_of_refusal(Method::Watch, self.caller.as_ref().ok(), &status);
                Err(in_the_words_of_go(&status))
            }
        });
        match wants {
            Ok(wants) => {
                let id = if id == 0 { self.free_id() } else { id };
                self.begin(id, request.start_revision, wants);
            }
            Err(why) => {
                let refusal = pb::WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason: why,
                    ..self.answer(ALL, self.revision())
                };
                self.ready.push_back(refusal);
            }
        }
    }

    /// Checks the caller's permission to watch the range, against the local state.
    fn may(&self, wants: &Wants) -> Result<(), Status> {
        let caller = self.caller.as_ref().map_err(Status::clone)?;
        self.api.door.look(caller, |view| view.may(AccessRequest::Watch(&wants.range)))
    }

    fn begin(&mut self, id: i64, start: i64, wants: Wants) {
        // Subscribe before reading the revision, so that a write in between is not missed.
        let interest = self.api.door.watches().begin(&wants.range, id, &self.mailbox);
        let revision = self.revision();
        let next = if start == 0 { revision + 1 } else { start.max(0) };
        self.watchers.insert(id, Watcher::new(wants, next, interest));
        self.api.door.metrics().watchers.increment();
        let created = pb::WatchResponse { created: true, ..self.answer(id, revision) };
        self.ready.push_back(created);
        if next <= revision {
            self.behind.insert(id);
        }
    }

    fn cancel(&mut self, id: i64) {
        if self.end(id) {
            let canceled = pb::WatchResponse { canceled: true, ..self.answer(id, self.revision()) };
            self.ready.push_back(canceled);
        }
    }

    fn end(&mut self, id: i64) -> bool {
        let was_there = self.watchers.remove(&id).is_some();
        if was_there {
            self.api.door.metrics().watchers.decrement();
            self.behind.remove(&id);
        }
        was_there
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Marks the watches that have notifications in the mailbox as behind.
    fn collect(&mut self) {
        for (id, revision) in self.mailbox.take() {
            let Some(watcher) = self.watchers.get_mut(&id) else { continue };
            // A watch that is already behind must not skip its unread history.
            if self.behind.insert(id) {
                watcher.skip_to(revision);
            }
        }
    }

    /// Responds to a pending progress request if possible, then reads a batch for the next watch
    /// that is behind.
    async fn read_on(&mut self) -> Result<(), Status> {
        if self.owes_progress && self.behind.is_empty() {
            let noticed = self.api.door.watches().noticed();
            self.collect();
            let has_begun = |watcher: &Watcher| watcher.has_begun(noticed);
            if self.behind.is_empty() && self.watchers.values().all(has_begun) {
                self.owes_progress = false;
                self.ready.push_back(self.answer(ALL, noticed));
            }
        }
        let Some(id) = self.next_turn() else { return Ok(()) };
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let caller = self.caller.as_ref().expect("nobody's watches are never begun");
        let read = watcher.read(&self.api.door, caller).await?;
        let fragments = watcher.wants().fragments;
        match read {
            Ok(Piece { events, through, has_more }) => {
                if has_more {
                    self.behind.insert(id);
                }
                if !events.is_empty() {
                    self.api.door.metrics().watch_events.add(events.len() as u64);
                    let answer = pb::WatchResponse { events, ..self.answer(id, through) };
                    self.ready.extend(match fragments {
                        true if has_many_events(&answer) => {
                            beside(|| move || split(answer)).await?
                        }
                        true => split(answer),
                        false => vec![answer],
                    });
                }
            }
            Err(Rejection::Compacted) => self.fell_behind(id),
            Err(rejection) => self.lost_its_right(id, rejection),
        }
        Ok(())
    }

    fn next_turn(&mut self) -> Option<i64> {
        let after = self.behind.range((Excluded(self.turn), Unbounded)).next();
        let id = *after.or_else(|| self.behind.first())?;
        self.behind.remove(&id);
        self.turn = id;
        Some(id)
    }

    fn lost_its_right(&mut self, id: i64, rejection: Rejection) {
        self.end(id);
        let canceled = pb::WatchResponse {
            canceled: true,
            cancel_reason: in_the_words_of_go(&status::rejected(rejection)),
            ..self.answer(id, self.revision())
        };
        self.ready.push_back(canceled);
    }

    fn fell_behind(&mut self, id: i64) {
        self.end(id);
        let compact_revision = self.api.door.compacted_revision();
        let canceled = pb::WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason: Rejection::Compacted.to_string(),
            ..self.answer(id, self.revision())
        };
        self.ready.push_back(canceled);
    }

    /// Queues progress notifications for the caught-up watches that requested them.
    fn tell_progress(&mut self) {
        let noticed = self.api.door.watches().noticed();
        self.collect();
        let wants = |(id, watcher): (&i64, &Watcher)| {
            let is_told = watcher.wants().progress && watcher.has_begun(noticed);
            (is_told && !self.behind.contains(id)).then_some(*id)
        };
        let ids: Vec<i64> = self.watchers.iter().filter_map(wants).collect();
        // Skip this round if the client has not read the earlier responses.
        if self.ready.is_empty() {
            self.ready = ids.into_iter().map(|id| self.answer(id, noticed)).collect();
        }
    }

    fn revision(&self) -> i64 {
        self.api.door.revision()
    }

    fn answer(&self, watch_id: i64, revision: i64) -> pb::WatchResponse {
        let header = self.api.header(revision, self.api.door.term());
        pb::WatchResponse { header: Some(header), watch_id, ..pb::WatchResponse::default() }
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let metrics = self.api.door.metrics();
        metrics.watch_streams.decrement();
        self.watchers.keys().for_each(|_| metrics.watchers.decrement());
    }
}

/// Formats a status like a Go gRPC error, which etcd's client expects as the cancel reason.
fn in_the_words_of_go(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Splits a response that exceeds the request size limit into fragments. A single event is never
/// split.
fn split(answer: pb::WatchResponse) -> Vec<pb::WatchResponse> {
    let mut answers = Vec::new();
    let empty = pb::WatchResponse { events: Vec::new(), ..answer.clone() };
    let mut part = empty.clone();
    let mut bytes = 0;
    for event in answer.events {
        let size = event.encoded_len();
        if bytes + size > REQUEST_BYTES_MAX && !part.events.is_empty() {
            part.fragment = true;
            answers.push(std::mem::replace(&mut part, empty.clone()));
            bytes = 0;
        }
        bytes += size;
        part.events.push(event);
    }
    answers.push(part);
    answers
}
