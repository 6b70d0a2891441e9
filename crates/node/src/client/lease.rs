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
use super::grpc::service;
use super::{Api, status};
use crate::handle::RequestError;
use crate::metrics::Method;

/// The response stream of a keep-alive call.
pub(super) type KeepAliveResponseStream =
    ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

/// Maximum number of concurrent renewals per stream. Further requests wait.
const CONCURRENT_RENEWALS_MAX: usize = 64;

/// Maximum number of attempts to find an unused lease ID.
const ID_ATTEMPTS_MAX: usize = 3;

impl Api {
    pub(super) async fn lease_grant(
        &self,
        credentials: Credentials,
        message: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, Status> {
        self.run_authenticated(Method::LeaseGrant, &credentials, |caller| async move {
            let ttl = message.ttl.max(self.handle.limits.lease_seconds_min);
            for _ in 0..ID_ATTEMPTS_MAX {
                let id = if message.id == 0 { self.new_lease_id() } else { message.id };
                match self.propose_lease_grant(&caller, id, ttl).await {
                    Err(RequestError::Rejected(Rejection::LeaseExists)) if message.id == 0 => {}
                    response => return response.map_err(status::from_request_error),
                }
            }
            Err(status::from_rejection(Rejection::LeaseExists))
        })
        .await
    }

    async fn propose_lease_grant(
        &self,
        caller: &Principal,
        id: i64,
        ttl: i64,
    ) -> Result<pb::LeaseGrantResponse, RequestError> {
        let applied = self.handle.try_propose(caller, Command::LeaseGrant { id, ttl }).await?;
        let Reply::LeaseGrant { id, ttl, revision } = applied.reply else {
            unreachable!("a lease grant returns a lease grant reply");
        };
        let header = Some(self.header(revision, applied.term));
        Ok(pb::LeaseGrantResponse { header, id, ttl, error: String::new() })
    }

    /// Grants a lease of `ttl` seconds under a new random ID, and returns the ID.
    pub(super) async fn grant_with_new_id(
        &self,
        caller: &Principal,
        ttl: i64,
    ) -> Result<i64, Status> {
        let ttl = ttl.max(self.handle.limits.lease_seconds_min);
        for _ in 0..ID_ATTEMPTS_MAX {
            match self.propose_lease_grant(caller, self.new_lease_id(), ttl).await {
                Err(RequestError::Rejected(Rejection::LeaseExists)) => {}
                response => {
                    return response.map(|granted| granted.id).map_err(status::from_request_error);
                }
            }
        }
        Err(status::from_rejection(Rejection::LeaseExists))
    }

    /// Returns a random lease ID. It is positive, like the IDs that etcd generates.
    fn new_lease_id(&self) -> i64 {
        ((self.handle.random_id() >> 1) as i64).max(1)
    }

    pub(super) async fn lease_revoke(
        &self,
        credentials: Credentials,
        message: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, Status> {
        self.run_authenticated(Method::LeaseRevoke, &credentials, |caller| async move {
            let applied =
                self.handle.propose(&caller, Command::LeaseRevoke { id: message.id }).await?;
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
        self.run_authenticated(Method::LeaseTimeToLive, &credentials, |caller| async move {
            let id = message.id;
            let time = self.handle.lease_ttl(&caller, id).await?;
            let header = Some(self.header(self.handle.revision(), self.handle.replica.term()));
            let gone = pb::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
            let Some(LeaseTtl { ttl: granted_ttl, remaining: ttl, .. }) = time else {
                return Ok(gone);
            };
            let keys = match message.keys {
                true => self.handle.with_view(&caller, |view| view.lease_keys(id))?,
                false => Some(Vec::new()),
            };
            let Some(keys) = keys else { return Ok(gone) };
            let keys = keys.iter().map(super::convert::key_to_bytes).collect();
            Ok(pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
        })
        .await
    }

    pub(super) async fn lease_leases(
        &self,
        credentials: Credentials,
        _: pb::LeaseLeasesRequest,
    ) -> Result<pb::LeaseLeasesResponse, Status> {
        self.run_authenticated(Method::LeaseLeases, &credentials, |caller| async move {
            self.handle.linearizable_barrier().await?;
            let leases = self.handle.with_view(&caller, |view| view.leases())?;
            let header = Some(self.header(self.handle.revision(), self.handle.replica.term()));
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
    ) -> KeepAliveResponseStream {
        let (responses, stream) = mpsc::channel(CONCURRENT_RENEWALS_MAX);
        let api = self.clone();
        tokio::spawn(async move {
            let kept =
                api.run_authenticated(Method::LeaseKeepAlive, &credentials, |caller| async {
                    let stream =
                        std::pin::pin!(serve_keep_alive_stream(&api, caller, requests, &responses));
                    api.until_leader_lost(&credentials, stream).await
                });
            if let Err(status) = kept.await {
                // The client may have disconnected.
                let _ = responses.send(Err(status)).await;
            }
        });
        ReceiverStream::new(stream)
    }

    async fn renew_lease(
        &self,
        caller: &Principal,
        id: i64,
    ) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let ttl = match self.handle.keep_alive(caller, id).await {
            // A missing lease is reported with a TTL of zero, not as an error.
            Ok(ttl) => ttl.unwrap_or(0),
            // A denied renewal also gets a TTL of zero, because an error would end the stream for
            // all other leases.
            Err(status) if status.code() == Code::PermissionDenied => {
                self.audit_denial(Method::LeaseKeepAlive, Some(caller), &status);
                0
            }
            Err(status) => return Err(status),
        };
        let header = Some(self.header(self.handle.revision(), self.handle.replica.term()));
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }
}

async fn serve_keep_alive_stream(
    api: &Api,
    caller: Principal,
    requests: impl Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>>,
    responses: &mpsc::Sender<Result<pb::LeaseKeepAliveResponse, Status>>,
) -> Result<(), Status> {
    let mut requests = std::pin::pin!(requests);
    let mut stopping = std::pin::pin!(api.handle.stopping());
    let mut renewals = JoinSet::new();
    let mut has_more = true;
    while has_more || !renewals.is_empty() {
        let can_start = has_more && renewals.len() < CONCURRENT_RENEWALS_MAX;
        tokio::select! {
            () = responses.closed() => return Ok(()),
            () = &mut stopping => return Err(Status::unavailable("etcdserver: server stopped")),
            request = requests.next(), if can_start => match request {
                Some(request) => {
                    let api = api.clone();
                    let caller = caller.clone();
                    let id = request?.id;
                    renewals.spawn(async move { api.renew_lease(&caller, id).await });
                }
                None => has_more = false,
            },
            Some(response) = renewals.join_next() => {
                let response = response.map_err(|error| Status::internal(error.to_string()))?;
                if responses.send(Ok(response?)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

service! {
    pb::lease_server::Lease =>
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse,
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse,
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse,
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse;

    type LeaseKeepAliveStream = KeepAliveResponseStream;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<KeepAliveResponseStream>, Status> {
        Ok(Response::new(
            self.lease_keep_alive(Credentials::from_grpc(&request), request.into_inner()),
        ))
    }
}
