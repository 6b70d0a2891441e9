//! The Election service. The first member of the wait queue is the leader, and the value of its key
//! is the leader's payload.

use std::sync::Arc;

use althing_etcd_api::v3electionpb as pb;
use althing_keyspace::{
    DeleteRange, Key, KeyRange, KeyValue, Operation, Principal, Put, prefix_end,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::credentials::Credentials;
use super::grpc::service;
use super::{Api, convert, wait_queue};
use crate::metrics::Method;
use crate::watches::Mailbox;

/// The response stream of an Observe call.
pub(super) type LeaderStream = ReceiverStream<Result<pb::LeaderResponse, Status>>;

impl Api {
    pub(super) async fn campaign(
        &self,
        credentials: Credentials,
        message: pb::CampaignRequest,
    ) -> Result<pb::CampaignResponse, Status> {
        self.run_authenticated(Method::Campaign, &credentials, |caller| async move {
            let pb::CampaignRequest { name, lease, value } = message;
            let entry = self.enqueue(&caller, &name, lease, value.as_ref().into()).await?;
            let (entry, revision) = entry.wait_until_first().await?;
            let header = Some(self.header(revision, self.handle.replica.term()));
            let key = convert::key_to_bytes(&entry.key);
            let rev = entry.create_revision;
            let lease = entry.lease;
            let leader = Some(pb::LeaderKey { name, key, rev, lease });
            Ok(pb::CampaignResponse { header, leader })
        })
        .await
    }

    pub(super) async fn proclaim(
        &self,
        credentials: Credentials,
        message: pb::ProclaimRequest,
    ) -> Result<pb::ProclaimResponse, Status> {
        self.run_authenticated(Method::Proclaim, &credentials, |caller| async move {
            let leader = message.leader.ok_or_else(missing_leader_key_error)?;
            let put = Put::new(leader.key.as_ref(), message.value.as_ref());
            let put = Operation::Put(Put { lease: leader.lease, ..put });
            let done = self.txn_if_queued(&caller, &leader.key, leader.rev, vec![put]).await?;
            let done = done.ok_or_else(|| Status::unknown("election: not leader"))?;
            let header = Some(self.header(done.revision, self.handle.replica.term()));
            Ok(pb::ProclaimResponse { header })
        })
        .await
    }

    pub(super) async fn resign(
        &self,
        credentials: Credentials,
        message: pb::ResignRequest,
    ) -> Result<pb::ResignResponse, Status> {
        self.run_authenticated(Method::Resign, &credentials, |caller| async move {
            let leader = message.leader.ok_or_else(missing_leader_key_error)?;
            let delete = Operation::DeleteRange(DeleteRange::key(leader.key.as_ref()));
            // Resigning succeeds even if the caller is not the leader.
            let done = self.txn_if_queued(&caller, &leader.key, leader.rev, vec![delete]).await?;
            let revision = match done {
                Some(done) => done.revision,
                None => self.handle.revision(),
            };
            Ok(pb::ResignResponse {
                header: Some(self.header(revision, self.handle.replica.term())),
            })
        })
        .await
    }

    pub(super) async fn leader(
        &self,
        credentials: Credentials,
        message: pb::LeaderRequest,
    ) -> Result<pb::LeaderResponse, Status> {
        self.run_authenticated(Method::Leader, &credentials, |caller| async move {
            self.handle.linearizable_barrier().await?;
            let leader = self.first_entry(&caller, &wait_queue::prefix(&message.name)).await?;
            let leader = leader.ok_or_else(|| Status::unknown("election: no leader"))?;
            Ok(self.leader_response(leader))
        })
        .await
    }

    /// Streams the current leader and later changes. A slow client skips intermediate states.
    pub(super) fn observe(
        &self,
        credentials: Credentials,
        message: pb::LeaderRequest,
    ) -> LeaderStream {
        let (responses, stream) = mpsc::channel(1);
        let api = self.clone();
        althing_spawn::task(async move {
            let observed = api.run_authenticated(Method::Observe, &credentials, |caller| {
                let api = &api;
                let name = &message.name;
                let responses = &responses;
                let credentials = &credentials;
                async move {
                    let stream =
                        std::pin::pin!(api.stream_leader_changes(&caller, name, responses));
                    api.until_leader_lost(credentials, stream).await
                }
            });
            if let Err(status) = observed.await {
                // The client may have disconnected.
                let _ = responses.send(Err(status)).await;
            }
        });
        ReceiverStream::new(stream)
    }

    async fn stream_leader_changes(
        &self,
        caller: &Principal,
        name: &[u8],
        responses: &mpsc::Sender<Result<pb::LeaderResponse, Status>>,
    ) -> Result<(), Status> {
        let prefix = wait_queue::prefix(name);
        let key = Key::from(prefix.as_slice());
        let end = prefix_end(&prefix);
        let range = KeyRange::new(key, end).expect("a prefix with a slash is a non-empty range");
        let mailbox = Arc::new(Mailbox::default());
        let _subscription = self.handle.watches.subscribe(&range, 0, &mailbox);
        self.handle.linearizable_barrier().await?;
        let mut last_sent = 0;
        loop {
            let leader = self.first_entry(caller, &prefix).await?;
            if let Some(leader) = leader.filter(|leader| leader.mod_revision != last_sent) {
                last_sent = leader.mod_revision;
                if responses.send(Ok(self.leader_response(leader))).await.is_err() {
                    return Ok(());
                }
            }
            tokio::select! {
                () = mailbox.filled() => drop(mailbox.take()),
                () = responses.closed() => return Ok(()),
                () = self.handle.stopping() => {
                    return Err(Status::unavailable("etcdserver: server stopped"));
                }
            }
        }
    }

    fn leader_response(&self, leader: KeyValue) -> pb::LeaderResponse {
        let revision = self.handle.revision();
        let header = Some(self.header(revision, self.handle.replica.term()));
        pb::LeaderResponse { header, kv: Some(convert::key_value(leader)) }
    }
}

fn missing_leader_key_error() -> Status {
    Status::invalid_argument("\"leader\" field must be provided")
}

service! {
    pb::election_server::Election =>
    campaign(CampaignRequest) -> CampaignResponse,
    proclaim(ProclaimRequest) -> ProclaimResponse,
    leader(LeaderRequest) -> LeaderResponse,
    resign(ResignRequest) -> ResignResponse;

    type ObserveStream = LeaderStream;

    async fn observe(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<LeaderStream>, Status> {
        Ok(Response::new(self.observe(Credentials::from_grpc(&request), request.into_inner())))
    }
}
