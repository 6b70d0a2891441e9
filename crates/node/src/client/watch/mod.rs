//! The Watch service, which multiplexes watches over one stream.
//!
//! A stream reads the history for one watch at a time, and only after the client has read the
//! previous response. It therefore buffers one batch of events, however slow the client is. If
//! unread history is compacted, the watch is cancelled with a compaction error.

mod encoding;
mod grpc;
mod reminders;
mod shared_batch;
mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::pin::pin;
use std::sync::Arc;

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{AccessRequest, Principal, Rejection};
use futures_util::stream::select_all;
use pb::watch_request::RequestUnion;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

pub(super) use self::encoding::OffThreadEncodingHint;
use self::grpc::WatchMessage;
pub(super) use self::grpc::serve as serve_grpc;
use self::reminders::{Reminder, reminders};
pub(super) use self::shared_batch::RecentBatches;
use self::watcher::{EventBatch, Events, WatchOptions, Watcher};
use super::blocking::run_blocking;
use super::credentials::Credentials;
use super::response_size::has_many_items;
use super::{Api, REQUEST_BYTES_MAX, status};
use crate::metrics::Method;
use crate::watches::Mailbox;

/// The response stream of a Watch call.
pub(super) type WatchResponseStream = ReceiverStream<Result<WatchMessage, Status>>;

/// The watch ID of a response that applies to the whole stream.
const ALL_WATCHES: i64 = -1;

/// Maximum number of queued responses. At the limit, the stream reads no further requests.
const QUEUED_RESPONSES_MAX: usize = 64;

impl Api {
    /// Serves a watch stream. If `requests` ends, the watches continue until the response stream is
    /// dropped.
    pub(super) fn watch(
        &self,
        credentials: Credentials,
        requests: impl Stream<Item = Result<pb::WatchRequest, Status>> + Send + 'static,
    ) -> WatchResponseStream {
        let (responses, stream) = mpsc::channel(1);
        let api = self.clone();
        althing_spawn::task(async move {
            let ended = async {
                let caller = match api.handle.authenticate_caller(&credentials).await {
                    // This error is temporary, so fail the stream. Clients do not retry a cancelled
                    // watch.
                    Err(status) if status.code() == Code::Unavailable => return Err(status),
                    caller => caller,
                };
                let watches = WatchStreamState::new(api.clone(), caller);
                // Catch up first, so that log replay after a restart is not reported as new events.
                api.handle.wait_until_caught_up().await.map_err(|status| {
                    match credentials.requires_leader {
                        true => status,
                        // A client that did not require a leader would abandon its watches after
                        // "no leader". A timeout makes it reconnect.
                        false => Status::unavailable("etcdserver: request timed out"),
                    }
                })?;
                api.until_leader_lost(&credentials, pin!(watches.serve(requests, &responses))).await
            };
            if let Err(status) = api.run_with_metrics(Method::Watch, ended).await {
                // The client may have disconnected.
                let _ = responses.send(Err(status)).await;
            }
        });
        ReceiverStream::new(stream)
    }
}

/// The state of one watch stream.
struct WatchStreamState {
    api: Api,
    /// The caller, or the authentication error. As in etcd, each create request receives that
    /// error.
    caller: Result<Principal, Status>,
    mailbox: Arc<Mailbox>,
    watchers: BTreeMap<i64, Watcher>,
    /// IDs of the watches that may have unsent events.
    behind: BTreeSet<i64>,
    /// ID of the watch that was read last. Watches are served round-robin in ID order.
    last_served: i64,
    /// Responses to send, in order.
    queued: VecDeque<WatchMessage>,
    next_id: i64,
    /// Whether a progress request is pending. It is answered once all watches have caught up.
    is_progress_requested: bool,
}

impl WatchStreamState {
    fn new(api: Api, caller: Result<Principal, Status>) -> Self {
        api.handle.metrics.watch_streams.increment();
        Self {
            api,
            caller,
            mailbox: Arc::default(),
            watchers: BTreeMap::new(),
            behind: BTreeSet::new(),
            last_served: 0,
            queued: VecDeque::new(),
            next_id: 0,
            is_progress_requested: false,
        }
    }

    async fn serve(
        mut self,
        requests: impl Stream<Item = Result<pb::WatchRequest, Status>>,
        responses: &mpsc::Sender<Result<WatchMessage, Status>>,
    ) -> Result<(), Status> {
        let mailbox = Arc::clone(&self.mailbox);
        // `select_all` polls a stream only after it has woken, so an event costs no visit to these.
        let requests = pin!(requests);
        let mut requests = select_all([requests]);
        let mut reminders = reminders(self.api.clone(), responses.clone());
        let mut has_more_requests = true;
        loop {
            if self.queued.is_empty() {
                self.queue_next_responses().await?;
            }
            // Usually there is one response and room for it. That saves a poll of all branches.
            let is_last = self.queued.len() == 1 && self.behind.is_empty();
            if is_last
                && !self.is_progress_requested
                && let Ok(permit) = responses.try_reserve()
            {
                permit.send(Ok(self.queued.pop_front().expect("the queue is not empty")));
            }
            // With nothing to send but more history to scan, yield to other tasks and continue.
            let has_more_history = self.queued.is_empty() && !self.behind.is_empty();
            let can_read = has_more_requests && self.queued.len() < QUEUED_RESPONSES_MAX;
            tokio::select! {
                () = tokio::task::yield_now(), if has_more_history => {}
                permit = responses.reserve(), if !self.queued.is_empty() => {
                    let Ok(permit) = permit else { return Ok(()) };
                    permit.send(Ok(self.queued.pop_front().expect("the queue is not empty")));
                }
                request = requests.next(), if can_read => {
                    match request {
                        Some(request) => self.handle_request(request?),
                        None => has_more_requests = false,
                    }
                }
                () = mailbox.filled() => self.drain_mailbox(),
                Some(reminder) = reminders.next() => match reminder {
                    Reminder::Closed => return Ok(()),
                    Reminder::Stopping => {
                        return Err(Status::unavailable("etcdserver: server stopped"));
                    }
                    Reminder::Progress => self.notify_progress(),
                    Reminder::WitnessCheck => self.api.handle.reject_if_witness()?,
                },
            }
        }
    }

    fn handle_request(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(&request),
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.is_progress_requested = true,
            None => {}
        }
    }

    fn create(&mut self, request: &pb::WatchCreateRequest) {
        let id = request.watch_id;
        let limit = self.api.limits.watches_per_stream;
        let options = match WatchOptions::from_request(request) {
            _ if request.start_revision < 0 => {
                Err("etcdserver: mvcc: required revision has been compacted")
            }
            None => Err("mvcc: watcher range is empty"),
            _ if id != 0 && self.watchers.contains_key(&id) => {
                Err("mvcc: duplicate watch ID provided on the WatchStream")
            }
            _ if self.watchers.len() >= limit => Err("etcdserver: too many watches on one stream"),
            _ if self.api.handle.metrics.watchers.get() >= self.api.limits.watches => {
                Err("etcdserver: too many watches on this server")
            }
            Some(options) => Ok(options),
        };
        let options = options.map_err(str::to_owned).and_then(|options| {
            match self.check_permission(&options) {
                Ok(()) => Ok(options),
                Err(status) => {
                    self.api.audit_denial(Method::Watch, self.caller.as_ref().ok(), &status);
                    Err(go_error_text(&status))
                }
            }
        });
        match options {
            Ok(options) => {
                let id = if id == 0 { self.allocate_id() } else { id };
                self.start_watch(id, request.start_revision, options);
            }
            Err(why) => {
                let rejection = pb::WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason: why,
                    ..self.response(ALL_WATCHES, self.revision())
                };
                self.queued.push_back(rejection.into());
            }
        }
    }

    /// Checks the caller's permission to watch the range, against the local state.
    fn check_permission(&self, options: &WatchOptions) -> Result<(), Status> {
        let caller = self.caller.as_ref().map_err(Status::clone)?;
        self.api
            .handle
            .with_view(caller, |view| view.authorize(AccessRequest::Watch(&options.filter.range)))
    }

    fn start_watch(&mut self, id: i64, start: i64, options: WatchOptions) {
        // Subscribe before reading the revision, so that a write in between is not missed.
        let subscription =
            self.api.handle.watches.subscribe(&options.filter.range, id, &self.mailbox);
        let revision = self.revision();
        let next = if start == 0 { revision + 1 } else { start };
        self.watchers.insert(id, Watcher::new(options, next, subscription));
        self.api.handle.metrics.watchers.increment();
        let created = pb::WatchResponse { created: true, ..self.response(id, revision) };
        self.queued.push_back(created.into());
        if next <= revision {
            self.behind.insert(id);
        }
    }

    fn cancel(&mut self, id: i64) {
        if self.remove_watch(id) {
            let canceled =
                pb::WatchResponse { canceled: true, ..self.response(id, self.revision()) };
            self.queued.push_back(canceled.into());
        }
    }

    fn remove_watch(&mut self, id: i64) -> bool {
        let was_there = self.watchers.remove(&id).is_some();
        if was_there {
            self.api.handle.metrics.watchers.decrement();
            self.behind.remove(&id);
        }
        was_there
    }

    fn allocate_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Marks the watches that have notifications in the mailbox as behind.
    fn drain_mailbox(&mut self) {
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
    async fn queue_next_responses(&mut self) -> Result<(), Status> {
        if self.is_progress_requested && self.behind.is_empty() {
            let notified_revision = self.api.handle.watches.notified_revision();
            self.drain_mailbox();
            let has_started = |watcher: &Watcher| watcher.has_started(notified_revision);
            if self.behind.is_empty() && self.watchers.values().all(has_started) {
                self.is_progress_requested = false;
                self.queued.push_back(self.response(ALL_WATCHES, notified_revision).into());
            }
        }
        let Some(id) = self.pop_next_lagging_watch() else { return Ok(()) };
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let caller = self.caller.as_ref().expect("only authenticated callers have watches");
        let read = watcher.read_batch(&self.api, caller).await?;
        let fragments = watcher.options().fragments;
        match read {
            Ok(EventBatch { events, through, has_more }) => {
                if has_more {
                    self.behind.insert(id);
                }
                let response = self.response(id, through);
                self.queue_events(response, events, fragments).await?;
            }
            Err(Rejection::Compacted) => self.cancel_compacted(id),
            Err(rejection) => self.cancel_denied(id, rejection),
        }
        Ok(())
    }

    async fn queue_events(
        &mut self,
        response: pb::WatchResponse,
        events: Events,
        fragments: bool,
    ) -> Result<(), Status> {
        let sent = &self.api.handle.metrics.watch_events;
        match events {
            Events::None => {}
            Events::Shared(batch) => {
                sent.add(batch.events().len() as u64);
                self.queued.push_back(WatchMessage { response, shared: Some(batch) });
            }
            Events::Owned(events) => {
                sent.add(events.len() as u64);
                let response = pb::WatchResponse { events, ..response };
                let parts = match fragments {
                    true if has_many_items(&response) => {
                        run_blocking(|| move || split_into_fragments(response)).await?
                    }
                    true => split_into_fragments(response),
                    false => vec![response],
                };
                self.queued.extend(parts.into_iter().map(WatchMessage::from));
            }
        }
        Ok(())
    }

    fn pop_next_lagging_watch(&mut self) -> Option<i64> {
        let after = self.behind.range((Excluded(self.last_served), Unbounded)).next();
        let id = *after.or_else(|| self.behind.first())?;
        self.behind.remove(&id);
        self.last_served = id;
        Some(id)
    }

    fn cancel_denied(&mut self, id: i64, rejection: Rejection) {
        self.remove_watch(id);
        let canceled = pb::WatchResponse {
            canceled: true,
            cancel_reason: go_error_text(&status::from_rejection(rejection)),
            ..self.response(id, self.revision())
        };
        self.queued.push_back(canceled.into());
    }

    fn cancel_compacted(&mut self, id: i64) {
        self.remove_watch(id);
        let compact_revision = self.api.handle.compacted_revision();
        let canceled = pb::WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason: Rejection::Compacted.to_string(),
            ..self.response(id, self.revision())
        };
        self.queued.push_back(canceled.into());
    }

    /// Queues progress notifications for the caught-up watches that requested them.
    fn notify_progress(&mut self) {
        let notified_revision = self.api.handle.watches.notified_revision();
        self.drain_mailbox();
        let options = |(id, watcher): (&i64, &Watcher)| {
            let is_due = watcher.options().progress && watcher.has_started(notified_revision);
            (is_due && !self.behind.contains(id)).then_some(*id)
        };
        let ids: Vec<i64> = self.watchers.iter().filter_map(options).collect();
        // Skip this round if the client has not read the earlier responses.
        if self.queued.is_empty() {
            self.queued =
                ids.into_iter().map(|id| self.response(id, notified_revision).into()).collect();
        }
    }

    fn revision(&self) -> i64 {
        self.api.handle.revision()
    }

    fn response(&self, watch_id: i64, revision: i64) -> pb::WatchResponse {
        let header = self.api.header(revision, self.api.handle.replica.term());
        pb::WatchResponse { header: Some(header), watch_id, ..pb::WatchResponse::default() }
    }
}

impl Drop for WatchStreamState {
    fn drop(&mut self) {
        let metrics = &self.api.handle.metrics;
        metrics.watch_streams.decrement();
        self.watchers.keys().for_each(|_| metrics.watchers.decrement());
    }
}

/// Formats a status like a Go gRPC error, which etcd's client expects as the cancel reason.
fn go_error_text(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Splits a response that exceeds the request size limit into fragments. A single event is never
/// split.
fn split_into_fragments(response: pb::WatchResponse) -> Vec<pb::WatchResponse> {
    let mut responses = Vec::new();
    let empty = pb::WatchResponse { events: Vec::new(), ..response.clone() };
    let mut part = empty.clone();
    let mut bytes = 0;
    for event in response.events {
        let size = event.encoded_len();
        if bytes + size > REQUEST_BYTES_MAX && !part.events.is_empty() {
            part.fragment = true;
            responses.push(std::mem::replace(&mut part, empty.clone()));
            bytes = 0;
        }
        bytes += size;
        part.events.push(event);
    }
    responses.push(part);
    responses
}
