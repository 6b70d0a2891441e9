//! The Lease service. Grants and revocations go through the log, and the leader tracks the
//! remaining time.

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{Command, LeaseTtl, Principal, Rejection, Reply};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Request, Response, Status, Streaming};

use super::credentials::Credentials;
use super::{Api, status};
use crate::handle::RequestError;
use crate::metrics::Method;

/// The response stream of a keep-alive call.
pub(super) type Answers = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

/// Maximum number of concurrent renewals per stream. Further requests wait.
const AT_ONCE_MAX: usize = 64;

/// Maximum number of attempts to find an unused lease ID.
const TRIES_MAX: usize = 3;

impl Api {
    pub(super) async fn lease_grant(
        &self,
        credentials: Credentials,
        message: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, Status> {
        self.admitted(Method::LeaseGrant, &credentials, |caller| async move {
            let ttl = message.ttl.max(self.door.lease_seconds_min());
            for _ in 0..TRIES_MAX {
                let id = if message.id == 0 { self.new_lease_id() } else { message.id };
                match self.grant(&caller, id, ttl).await {
                    Err(RequestError::Rejected(Rejection::LeaseExists)) if message.id == 0 => {}
                    answer => return answer.map_err(status::failed),
                }
            }
            Err(status::rejected(Rejection::LeaseExists))
        })
        .await
    }

    async fn grant(
        &self,
        caller: &Principal,
        id: i64,
        ttl: i64,
    ) -> Result<pb::LeaseGrantResponse, RequestError> {
        let applied = self.door.try_propose(caller, Command::LeaseGrant { id, ttl }).await?;
        let Reply::LeaseGrant { id, ttl, revision } = applied.reply else {
            unreachable!("a lease grant returns a lease grant reply");
        };
        let header = Some(self.header(revision, applied.term));
        Ok(pb::LeaseGrantResponse { header, id, ttl, error: String::new() })
    }

    /// Grants a lease of `ttl` seconds under a new random ID, and returns the ID.
    pub(super) async fn grant_any(&self, caller: &Principal, ttl: i64) -> Result<i64, Status> {
        let ttl = ttl.max(self.door.lease_seconds_min());
        for _ in 0..TRIES_MAX {
            match self.grant(caller, self.new_lease_id(), ttl).await {
                Err(RequestError::Rejected(Rejection::LeaseExists)) => {}
                answer => return answer.map(|granted| granted.id).map_err(status::failed),
            }
        }
        Err(status::rejected(Rejection::LeaseExists))
    }

    /// Returns a random lease ID. It is positive, like the IDs that etcd generates.
    fn new_lease_id(&self) -> i64 {
        ((self.door.fresh_number() >> 1) as i64).max(1)
    }

    pub(super) async fn lease_revoke(
        &self,
        credentials: Credentials,
        message: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, Status> {
        self.admitted(Method::LeaseRevoke, &credentials, |caller| async move {
            let applied =
                self.door.propose(&caller, Command::LeaseRevoke { id: message.id }).await?;
            let Reply::LeaseRevoke { revision, .. } = applied.reply else {
                unreachable!("a lease revoke returns a lease revoke reply");
            };
            let header = Some(self.header(revision, applied.term));
            Ok(pb::LeaseRevokeResponse { header })
        })
        .await
    }

    pub(super) async fn lease_time_to_live(
        &self,
        credentials: Credentials,
        message: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        self.admitted(Method::LeaseTimeToLive, &credentials, |caller| async move {
            let id = message.id;
            let time = self.door.lease_time(&caller, id).await?;
            let header = Some(self.header(self.door.revision(), self.door.term()));
            let gone = pb::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
            let Some(LeaseTtl { ttl: granted_ttl, remaining: ttl, .. }) = time else {
                return Ok(gone);
            };
            let keys = match message.keys {
                true => self.door.look(&caller, |view| view.lease_keys(id))?,
                false => Some(Vec::new()),
            };
            let Some(keys) = keys else { return Ok(gone) };
            let keys = keys.iter().map(super::convert::bytes).collect();
            Ok(pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
        })
        .await
    }

    pub(super) async fn lease_leases(
        &self,
        credentials: Credentials,
        _: pb::LeaseLeasesRequest,
    ) -> Result<pb::LeaseLeasesResponse, Status> {
        self.admitted(Method::LeaseLeases, &credentials, |caller| async move {
            self.door.linearizable().await?;
            let leases = self.door.look(&caller, |view| view.leases())?;
            let header = Some(self.header(self.door.revision(), self.door.term()));
            let leases = leases.into_iter().map(|id| pb::LeaseStatus { id }).collect();
            Ok(pb::LeaseLeasesResponse { header, leases })
        })
        .await
    }

    /// Serves a keep-alive stream with bounded concurrency. Responses carry the lease ID and can
    /// arrive out of order.
    pub(super) fn lease_keep_alive(
        &self,
        credentials: Credentials,
        requests: impl Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>> + Send + 'static,
    ) -> Answers {
        let (answers, stream) = mpsc::channel(AT_ONCE_MAX);
        let api = self.clone();
        tokio::spawn(async move {
            let kept = api.admitted(Method::LeaseKeepAlive, &credentials, |caller| async {
                let stream = std::pin::pin!(keep_alive(&api, caller, requests, &answers));
                api.until_leader_lost(&credentials, stream).await
            });
            if let Err(status) = kept.await {
                // The client may have disconnected.
                let _ = answers.send(Err(status)).await;
            }
        });
        ReceiverStream::new(stream)
    }

    async fn keep_one_alive(
        &self,
        caller: &Principal,
        id: i64,
    ) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let ttl = match self.door.keep_alive(caller, id).await {
            // A missing lease is reported with a TTL of zero, not as an error.
            Ok(ttl) => ttl.unwrap_or(0),
            // A denied renewal also gets a TTL of zero, because an error would end the stream for
            // all other leases.
            Err(status) if status.code() == Code::PermissionDenied => {
                self.tell_of_refusal(Method::LeaseKeepAlive, Some(caller), &status);
                0
            }
            Err(status) => return Err(status),
        };
        let header = Some(self.header(self.door.revision(), self.door.term()));
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }
}

async fn keep_alive(
    api: &Api,
    caller: Principal,
    requests: impl Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>>,
    answers: &mpsc::Sender<Result<pb::LeaseKeepAliveResponse, Status>>,
) -> Result<(), Status> {
    let mut requests = std::pin::pin!(requests);
    let mut stopping = std::pin::pin!(api.door.stopping());
    let mut asking = JoinSet::new();
    let mut has_more = true;
    while has_more || !asking.is_empty() {
        tokio::select! {
            () = answers.closed() => return Ok(()),
            () = &mut stopping => return Err(Status::unavailable("etcdserver: server stopped")),
            request = requests.next(), if has_more && asking.len() < AT_ONCE_MAX => match request {
                Some(request) => {
                    let (api, caller, id) = (api.clone(), caller.clone(), request?.id);
                    asking.spawn(async move { api.keep_one_alive(&caller, id).await });
                }
                None => has_more = false,
            },
            Some(answer) = asking.join_next() => {
                let answer = answer.map_err(|error| Status::internal(error.to_string()))?;
                if answers.send(Ok(answer?)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Api {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.lease_grant(Credentials::of(&request), request.into_inner()).await.map(Response::new)
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.lease_revoke(Credentials::of(&request), request.into_inner()).await.map(Response::new)
    }

    type LeaseKeepAliveStream = Answers;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Answers>, Status> {
        Ok(Response::new(self.lease_keep_alive(Credentials::of(&request), request.into_inner())))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        self.lease_time_to_live(Credentials::of(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.lease_leases(Credentials::of(&request), request.into_inner()).await.map(Response::new)
    }
}
