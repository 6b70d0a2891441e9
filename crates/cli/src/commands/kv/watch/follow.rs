//! A watch that reconnects, to another endpoint if necessary, and resumes at the first revision
//! that it has not delivered.

use std::time::Duration;

use althing::backoff::Backoff;
use althing_etcd_api::etcdserverpb::watch_client::WatchClient;
use althing_etcd_api::etcdserverpb::watch_request::RequestUnion;
use althing_etcd_api::etcdserverpb::{
    RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use althing_etcd_api::mvccpb::Event;
use althing_etcd_client::{
    Reason, Rotation, is_permanent_stream_error, require_leader, status_cause,
};
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt as _;
use tonic::{Status, Streaming};

use crate::client::{Client, RESPONSE_BYTES_MAX, kv_stub, rotation_failure, status_failure};
use crate::commands::kv::show::revision;
use crate::failure::{Failure, Kind};
use crate::output::{printable, remark, warn};

/// The pauses between reconnection attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// A watch with endpoint failover.
#[derive(Debug)]
pub(crate) struct ResumingWatch {
    rotation: Rotation,
    /// The request for the next connection. Its start revision is the first undelivered one, or
    /// zero until a server has reported the current revision.
    create: WatchCreateRequest,
    /// The highest revision that a server has reported.
    seen_revision: i64,
    cluster_id: Option<u64>,
    responses: Option<Streaming<WatchResponse>>,
    timeout: Duration,
    backoff: Backoff,
    logs_reconnects: bool,
}

/// One delivery of a watch.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WatchUpdate {
    /// Events in order. The events of one revision are never split.
    Events(Vec<Event>),
    /// There are no further events up to and including this revision.
    Progress(i64),
}

/// Why a watch cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchError {
    /// The next revision to deliver has been compacted.
    Compacted {
        /// The first undelivered revision.
        wanted: i64,
        /// The oldest revision that is still available.
        compacted: i64,
    },
    /// The cluster rejected the watch, or no endpoint accepted it at the start.
    Refused(Failure),
}

impl ResumingWatch {
    /// Creates a watch. It connects in [`Self::open`] or [`Self::next`].
    pub(crate) fn new(client: &Client, create: WatchCreateRequest) -> Self {
        // Progress notifications advance the resume revision of an idle watch, so that compaction
        // does not overtake it.
        let create = WatchCreateRequest { progress_notify: true, ..create };
        Self {
            rotation: client.rotation(),
            create,
            seen_revision: 0,
            cluster_id: None,
            responses: None,
            timeout: client.timeout(),
            backoff: BACKOFF,
            logs_reconnects: false,
        }
    }

    /// Reports lost and restored connections on standard error.
    pub(crate) fn log_reconnects(self) -> Self {
        Self { logs_reconnects: true, ..self }
    }

    /// Starts the watch on the first endpoint that accepts it. Tries each endpoint once.
    pub(crate) async fn open(&mut self) -> Result<(), WatchError> {
        let mut causes = Vec::new();
        let mut kind = Kind::Unreachable;
        for _ in 0..self.rotation.client().endpoints().len() {
            match self.start_on_current_endpoint().await {
                Ok(()) => return Ok(()),
                Err(StartError::Permanent(end)) => return Err(end),
                Err(StartError::Transient(lost, cause)) => {
                    kind = lost;
                    causes.push(format!("{}: {cause}", self.rotation.endpoint()));
                    self.rotation.fail_over();
                }
            }
        }
        let failure =
            Failure::new(kind, "cannot start the watch on any endpoint").cause(causes.join("; "));
        Err(WatchError::Refused(failure.hint("`althing server status` shows which nodes are up")))
    }

    /// Returns the next delivery. Reconnects without a time limit. Cancel safe: no event is
    /// skipped.
    pub(crate) async fn next(&mut self) -> Result<WatchUpdate, WatchError> {
        loop {
            let Some(responses) = &mut self.responses else {
                self.resume().await?;
                continue;
            };
            let response = match responses.message().await {
                Ok(Some(response)) => response,
                Ok(None) => {
                    self.on_disconnect("the server closed the stream");
                    continue;
                }
                Err(status) if is_permanent_stream_error(&status) => {
                    return Err(self.refusal_error(&status));
                }
                Err(status) => {
                    self.on_disconnect(&status_cause(&status));
                    continue;
                }
            };
            if response.canceled && self.can_reauthenticate(&response.cancel_reason) {
                self.on_disconnect("the auth token is missing or has expired");
                continue;
            }
            if let Some(delivered) = self.handle_response(response)? {
                return Ok(delivered);
            }
        }
    }

    /// Tries the endpoints in turn, with backoff, until one accepts the watch.
    async fn resume(&mut self) -> Result<(), WatchError> {
        loop {
            match self.start_on_current_endpoint().await {
                Ok(()) => {
                    let address = self.rotation.endpoint();
                    let from = self.create.start_revision;
                    self.log(&format!("resumed on {address} from revision {from}"));
                    return Ok(());
                }
                Err(StartError::Permanent(end)) => return Err(end),
                Err(StartError::Transient(..)) => {
                    self.rotation.fail_over();
                    self.backoff.pause().await;
                }
            }
        }
    }

    /// Starts the watch on the current endpoint.
    async fn start_on_current_endpoint(&mut self) -> Result<(), StartError> {
        let deadline = Instant::now() + self.timeout;
        let channel = self.rotation.channel().await;
        let channel = channel.map_err(|error| rotation_failure(&error, &self.rotation));
        let channel = channel.map_err(|failure| match failure.kind {
            Kind::Denied => StartError::Permanent(WatchError::Refused(failure)),
            kind => StartError::Transient(kind, failure.cause.unwrap_or(failure.message)),
        })?;
        let create = RequestUnion::CreateRequest(self.create.clone());
        let create = WatchRequest { request_union: Some(create) };
        // The request stream stays open, because closing it would end the watch.
        let requests = tokio_stream::once(create).chain(tokio_stream::pending());
        let request = require_leader(requests);
        let mut stub =
            WatchClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let responses = timeout_at(deadline, async {
            let mut responses = stub.watch(request).await?.into_inner();
            let first = responses.message().await?;
            Ok((responses, first.ok_or_else(|| Status::unavailable("the stream was closed"))?))
        });
        let (responses, first) = match responses.await {
            Ok(Ok(responses)) => responses,
            Ok(Err(status)) if is_permanent_stream_error(&status) => {
                return Err(StartError::Permanent(self.refusal_error(&status)));
            }
            Ok(Err(status)) => {
                let failure = status_failure(&status, self.rotation.endpoint());
                return Err(StartError::Transient(failure.kind, status_cause(&status)));
            }
            Err(_) => {
                return Err(StartError::Transient(
                    Kind::Unknown,
                    "timed out waiting for a response".to_owned(),
                ));
            }
        };
        if !first.created && !first.canceled {
            return Err(StartError::Transient(
                Kind::Other,
                "the first response does not confirm the watch".to_owned(),
            ));
        }
        if !first.canceled && revision(first.header.as_ref()) < self.seen_revision {
            // The node may only lag. A linearizable read has the revision of the cluster.
            let key = self.create.key.clone();
            let read = RangeRequest { key, count_only: true, ..RangeRequest::default() };
            let Ok(Ok(read)) = timeout_at(deadline, kv_stub(channel).range(read)).await else {
                return Err(StartError::Transient(Kind::Unknown, "the node lags".to_owned()));
            };
            self.require_same_history(revision(read.get_ref().header.as_ref()))?;
        }
        if self.create.start_revision == 0 {
            self.create.start_revision = revision(first.header.as_ref()) + 1;
        }
        let cluster_id = first.header.as_ref().map(|header| header.cluster_id);
        self.handle_response(first).map_err(StartError::Permanent)?;
        // An import has another ID too, and keeps the history, so the watch goes on.
        if std::mem::replace(&mut self.cluster_id, cluster_id)
            .is_some_and(|id| Some(id) != cluster_id)
        {
            warn("the cluster has another ID; if it was restored, this watch can miss changes");
        }
        self.responses = Some(responses);
        Ok(())
    }

    /// A restored or new cluster would withhold its changes until it has caught up.
    fn require_same_history(&self, current: i64) -> Result<(), StartError> {
        let seen = self.seen_revision;
        if current >= seen {
            return Ok(());
        }
        let message = format!("the revision of the cluster went back from {seen} to {current}");
        let failure = Failure::new(Kind::Other, message)
            .cause("it was restored from a backup, or is another cluster")
            .hint("read the keys again, and start a new watch");
        Err(StartError::Permanent(WatchError::Refused(failure)))
    }

    /// Converts a response and advances the resume revision. Returns `None` for the creation
    /// response.
    fn handle_response(
        &mut self,
        response: WatchResponse,
    ) -> Result<Option<WatchUpdate>, WatchError> {
        if response.compact_revision > 0 {
            let wanted = self.create.start_revision;
            return Err(WatchError::Compacted { wanted, compacted: response.compact_revision });
        }
        if response.canceled {
            let address = self.rotation.endpoint();
            let cause = response.cancel_reason;
            let status = Status::aborted(&cause);
            if Reason::of(&status).is_denial() {
                return Err(self.refusal_error(&status));
            }
            let failure = Failure::new(Kind::Other, format!("{address} cancelled the watch"));
            let failure = if cause.is_empty() { failure } else { failure.cause(cause) };
            return Err(WatchError::Refused(failure));
        }
        self.seen_revision = self.seen_revision.max(revision(response.header.as_ref()));
        if response.created {
            return Ok(None);
        }
        self.backoff.reset();
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let delivered =
            last.map_or_else(|| revision(response.header.as_ref()), |pair| pair.mod_revision);
        self.create.start_revision = self.create.start_revision.max(delivered + 1);
        let is_progress = response.events.is_empty();
        Ok(Some(if is_progress {
            WatchUpdate::Progress(delivered)
        } else {
            WatchUpdate::Events(response.events)
        }))
    }

    /// Returns whether authenticating again can restore a watch that was cancelled with `cause`.
    fn can_reauthenticate(&self, cause: &str) -> bool {
        let has_user = self.rotation.client().connector().user().is_some();
        has_user && Reason::of(&Status::aborted(cause)).needs_new_token()
    }

    fn on_disconnect(&mut self, cause: &str) {
        let address = self.rotation.endpoint();
        let from = self.create.start_revision;
        self.log(&format!("lost {address} ({cause}); resuming from revision {from}"));
        self.responses = None;
        self.rotation.fail_over();
    }

    fn refusal_error(&self, status: &Status) -> WatchError {
        WatchError::Refused(status_failure(status, self.rotation.endpoint()))
    }

    fn log(&self, text: &str) {
        if self.logs_reconnects {
            remark(printable(text.as_bytes()));
        }
    }
}

/// Why a watch did not start.
enum StartError {
    /// Another endpoint, or a later attempt, may succeed.
    Transient(Kind, String),
    /// Retrying cannot help.
    Permanent(WatchError),
}
