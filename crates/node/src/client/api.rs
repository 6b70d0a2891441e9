//! The client API handlers that gRPC and the JSON gateway share.

use std::future::Future;
use std::sync::Arc;

use althing_core::NodeId;
use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{
    AccessRequest, Alarm, AlarmKind, Command, HashOfKeys, OperationReply, Principal, RangeReply,
    Rejection, Reply, TxnReply, validate_range, validate_txn_within,
};
use prost::Message;
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use super::audit::Audit;
use super::auth::{Authenticator, TokenSettings};
use super::authorized::AuthorizedHandle;
use super::blocking::run_blocking;
use super::credentials::Credentials;
use super::memory_budget::MemoryBudget;
use super::rate_limiter::RateLimiter;
use super::watch::RecentBatches;
use super::{ETCD_CLUSTER_VERSION, ETCD_VERSION, Limits, convert, status};
use crate::handle::Handle;
use crate::metrics::Method;
use crate::planted::reads_are_stale;

/// With fewer free bytes than this, a typical write is rejected, so the store is reported as full.
const TYPICAL_WRITE_BYTES: u64 = 1024;

/// The handlers of the client API. Clones share their state.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) handle: AuthorizedHandle,
    pub(super) limits: Arc<Limits>,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) rate_limiter: Arc<RateLimiter>,
    pub(super) audit: Arc<Audit>,
    /// Limits the number of concurrent backup downloads.
    pub(super) backups: Arc<Semaphore>,
    /// Memory budget for the unsent results of range streams.
    pub(super) range_stream_budget: Arc<MemoryBudget>,
    pub(super) recent_batches: Arc<RecentBatches>,
}

/// Maximum number of concurrent backup downloads. Each one keeps an old state in memory.
const CONCURRENT_BACKUPS_MAX: usize = 2;

impl Api {
    pub(super) fn new(handle: Handle, limits: &Limits, tokens: &TokenSettings) -> Self {
        let authenticator = Authenticator::new(tokens);
        let handle = AuthorizedHandle::new(handle, authenticator.jwt().cloned());
        let backups = Arc::new(Semaphore::new(CONCURRENT_BACKUPS_MAX));
        Self {
            handle,
            limits: Arc::new(limits.clone()),
            authenticator: Arc::new(authenticator),
            rate_limiter: Arc::new(RateLimiter::new(limits.requests_per_user)),
            audit: Arc::default(),
            backups,
            range_stream_budget: MemoryBudget::new(limits.response_bytes),
            recent_batches: Arc::default(),
        }
    }

    pub(super) async fn range(
        &self,
        credentials: Credentials,
        message: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.run_authenticated(Method::Range, &credentials, |caller| async move {
            self.read(&caller, message, convert::range_response).await
        })
        .await
    }

    /// Reads a range and passes the result and its header to `respond`.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        caller: &Principal,
        message: pb::RangeRequest,
        respond: impl FnOnce(RangeReply, pb::ResponseHeader) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let range = convert::range(message).map_err(status::from_convert_error)?;
        validate_range(&range).map_err(status::from_rejection)?;
        if !range.serializable && !reads_are_stale() {
            self.handle.linearizable_barrier().await?;
        }
        let header = self.header(0, self.handle.replica.term());
        let response = move |reply: RangeReply| {
            let header = pb::ResponseHeader { revision: reply.revision, ..header };
            respond(reply, header)
        };
        self.handle.metrics.operations.ranges.increment();
        self.handle.read_range(caller, range, response).await
    }

    pub(super) async fn put(
        &self,
        credentials: Credentials,
        message: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        self.run_authenticated(Method::Put, &credentials, |caller| async move {
            self.check_request_size(&message)?;
            let applied = self.handle.propose(&caller, Command::Put(convert::put(message))).await?;
            let Reply::Put(reply) = applied.reply else {
                unreachable!("a put command returns a put reply");
            };
            let header = self.header(reply.revision, applied.term);
            Ok(convert::put_response(reply, header))
        })
        .await
    }

    pub(super) async fn delete_range(
        &self,
        credentials: Credentials,
        message: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        self.run_authenticated(Method::DeleteRange, &credentials, |caller| async move {
            self.check_request_size(&message)?;
            let applied = self
                .handle
                .propose(&caller, Command::DeleteRange(convert::delete_range(message)))
                .await?;
            let Reply::DeleteRange(reply) = applied.reply else {
                unreachable!("a delete command returns a delete reply");
            };
            let header = self.header(reply.revision, applied.term);
            convert_off_thread_if_large(reply.previous.len(), move || {
                convert::delete_range_response(reply, header)
            })
            .await
        })
        .await
    }

    pub(super) async fn txn(
        &self,
        credentials: Credentials,
        message: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        // Convert before authentication, which may wait: a decoded message of many small operations
        // occupies a hundred times its wire size.
        let txn = self.check_request_size(&message).and_then(|()| {
            let txn = convert::txn(message).map_err(status::from_convert_error)?;
            let valid = validate_txn_within(&txn, self.limits.txn_operations);
            valid.map(|()| txn).map_err(status::from_rejection)
        });
        self.run_authenticated(Method::Txn, &credentials, |caller| async move {
            let txn = txn?;
            let (reply, term) = if txn.is_read_only() {
                let reply = self.handle.read_txn(&caller, txn).await?;
                self.handle.metrics.operations.record_txn(&reply);
                (reply, self.handle.replica.term())
            } else {
                let applied = self.handle.propose(&caller, Command::of_txn(txn)).await?;
                let Reply::Txn(reply) = applied.reply else {
                    unreachable!("a txn command returns a txn reply");
                };
                (reply, applied.term)
            };
            let header = self.header(reply.revision, term);
            convert_off_thread_if_large(count_keys(&reply), move || {
                convert::txn_response(reply, header)
            })
            .await?
        })
        .await
    }

    /// Compacts the history. Every node that has applied the command rejects older reads. The
    /// memory is freed later, even if the request sets `physical`.
    pub(super) async fn compact(
        &self,
        credentials: Credentials,
        message: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        self.run_authenticated(Method::Compact, &credentials, |caller| async move {
            let revision = message.revision;
            let applied = self.handle.propose(&caller, Command::Compact { revision }).await?;
            let Reply::Compact { revision } = applied.reply else {
                unreachable!("a compact command returns a compact reply");
            };
            Ok(pb::CompactionResponse { header: Some(self.header(revision, applied.term)) })
        })
        .await
    }

    pub(super) async fn status(
        &self,
        credentials: Credentials,
        _: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, Status> {
        self.run_authenticated(Method::Status, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::ClusterInfo).await?;
            let status = self.handle.status();
            let mut errors = Vec::new();
            errors.extend(status.storage_failed);
            if status.leader.is_none() {
                errors.push("etcdserver: no leader".to_owned());
            }
            let alarm = |alarm: Alarm| {
                let kind = if alarm.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" };
                format!("memberID:{} alarm:{kind} ", alarm.member)
            };
            errors.extend(self.alarms().into_iter().map(alarm));
            let revision = self.handle.revision();
            // etcdctl divides by the size.
            let bytes = i64::try_from(status.database_bytes.max(1)).unwrap_or(i64::MAX);
            Ok(pb::StatusResponse {
                header: Some(self.header(revision, status.term)),
                version: ETCD_VERSION.to_owned(),
                db_size: bytes,
                db_size_in_use: bytes,
                leader: status.leader.map_or(0, NodeId::number),
                raft_index: status.commit.0,
                raft_applied_index: status.applied.0,
                raft_term: status.term,
                errors,
                is_learner: status.is_learner,
                storage_version: ETCD_CLUSTER_VERSION.to_owned(),
                db_size_quota: i64::try_from(status.quota_bytes).unwrap_or(i64::MAX),
                downgrade_info: Some(pb::DowngradeInfo::default()),
                is_witness: status.is_witness,
                consensus: status.consensus.name().to_owned(),
                write_quorum: u32::try_from(status.write_quorum).unwrap_or(u32::MAX),
                election_quorum: u32::try_from(status.election_quorum).unwrap_or(u32::MAX),
            })
        })
        .await
    }

    /// Only checks the permission. Keys live in memory, so there is no file to defragment, and the
    /// memory of compacted history is freed in the background.
    pub(super) async fn defragment(
        &self,
        credentials: Credentials,
        _: pb::DefragmentRequest,
    ) -> Result<pb::DefragmentResponse, Status> {
        self.run_authenticated(Method::Defragment, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            Ok(pb::DefragmentResponse { header: None })
        })
        .await
    }

    /// Returns the hash of this node's whole state, including the applied index. Hashes are
    /// comparable only at the same index.
    pub(super) async fn hash(
        &self,
        credentials: Credentials,
        _: pb::HashRequest,
    ) -> Result<pb::HashResponse, Status> {
        self.run_authenticated(Method::Hash, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            let (revision, hash) = self
                .handle
                .hash_snapshot(&caller, |snapshot| Ok((snapshot.revision(), snapshot.hash())))
                .await?;
            let header = Some(self.header(revision, self.handle.replica.term()));
            Ok(pb::HashResponse { header, hash: fold_hash(hash) })
        })
        .await
    }

    /// Returns the hash of the keys up to a revision. It is equal on all nodes that have reached
    /// that revision and have the same compacted revision.
    pub(super) async fn hash_kv(
        &self,
        credentials: Credentials,
        message: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, Status> {
        self.run_authenticated(Method::HashKv, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            let kept = self.handle.compacted_hash.get(message.revision).await;
            let (current, hash) = self
                .handle
                .hash_snapshot(&caller, move |snapshot| {
                    Ok((
                        snapshot.revision(),
                        kept.map_or_else(|| snapshot.hash_of_keys(message.revision), Ok)?,
                    ))
                })
                .await?;
            let header = Some(self.header(current, self.handle.replica.term()));
            let HashOfKeys { hash, compacted } = hash;
            // etcd reports -1 before the first compaction.
            let compact_revision = if compacted == 0 { -1 } else { compacted };
            let hash_revision = if message.revision > 0 { message.revision } else { current };
            Ok(pb::HashKvResponse {
                header,
                hash: fold_hash(hash),
                compact_revision,
                hash_revision,
            })
        })
        .await
    }

    /// Rejects a message above the size limit. As in etcd, plain range requests are exempt.
    fn check_request_size(&self, message: &impl Message) -> Result<(), Status> {
        if message.encoded_len() > self.limits.write_bytes {
            return Err(status::from_rejection(Rejection::RequestTooLarge));
        }
        Ok(())
    }

    /// Whether writes are rejected because of the quota.
    pub(super) fn is_out_of_space(&self) -> bool {
        let status = self.handle.status();
        let is_full =
            status.database_bytes.saturating_add(TYPICAL_WRITE_BYTES) > status.quota_bytes;
        self.handle.space_alarm.is_raised(is_full)
    }

    pub(super) fn header(&self, revision: i64, raft_term: u64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.handle.cluster.0,
            member_id: self.handle.node.number(),
            revision,
            // Never report an older term than the current one: clients treat a decreasing term as a
            // sign of a stale member.
            raft_term: raft_term.max(self.handle.replica.term()),
        }
    }

    /// Authenticates and rate-limits the caller, runs `call`, and records the result in the metrics
    /// and the audit log.
    pub(super) async fn run_authenticated<T, F>(
        &self,
        method: Method,
        credentials: &Credentials,
        call: impl FnOnce(Principal) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        // A future that is passed to `run_with_metrics` is stored twice, and copied for each call.
        let running = self.handle.metrics.requests.start(method);
        let running = running
            .warning_after(self.handle.options.slow_request, &self.handle.metrics.slow_requests);
        let mut user = None;
        let response = match self.admit(method, credentials, &mut user).await {
            Ok(caller) => call(caller).await,
            Err(status) => Err(status),
        };
        running.finish(response_code(&response));
        self.audit.record(method, user.as_deref(), response.as_ref().err());
        response
    }

    /// Returns the caller. Sets `user` even if the rate limit rejects the call.
    async fn admit(
        &self,
        method: Method,
        credentials: &Credentials,
        user: &mut Option<Arc<str>>,
    ) -> Result<Principal, Status> {
        // The witness stores no users. It serves Status and MemberList without authentication.
        let is_about_itself = matches!(method, Method::Status | Method::MemberList);
        let caller = match is_about_itself && self.handle.reject_if_witness().is_err() {
            true => Principal::Anonymous,
            false => self.handle.authenticate_caller(credentials).await?,
        };
        if let Principal::User { name, .. } = &caller {
            *user = Some(Arc::clone(name));
        }
        self.rate_limiter.admit(&caller).map_err(status::from_rejection)?;
        Ok(caller)
    }

    /// Writes an audit entry for a request that was denied inside a running stream.
    pub(super) fn audit_denial(&self, method: Method, caller: Option<&Principal>, status: &Status) {
        let user = match caller {
            Some(Principal::User { name, .. }) => Some(&**name),
            _ => None,
        };
        self.audit.record(method, user, Some(status));
    }

    pub(super) async fn run_with_metrics<T>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let running = self.handle.metrics.requests.start(method);
        let response = call.await;
        running.finish(response_code(&response));
        response
    }
}

/// Converts a reply with this many keys. A large reply is converted on another thread.
async fn convert_off_thread_if_large<T: Send + 'static>(
    keys: usize,
    convert: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    const INLINE_KEYS_MAX: usize = 10_000;
    if keys > INLINE_KEYS_MAX { run_blocking(|| convert).await } else { Ok(convert()) }
}

fn count_keys(reply: &TxnReply) -> usize {
    let keys = |reply: &OperationReply| match reply {
        OperationReply::Range(range) => range.kvs.len(),
        OperationReply::DeleteRange(delete) => delete.previous.len(),
        OperationReply::Txn(txn) => count_keys(txn),
        OperationReply::Put(_) | OperationReply::Skipped => 0,
    };
    reply.replies.iter().map(keys).sum()
}

fn response_code<T>(response: &Result<T, Status>) -> Code {
    response.as_ref().err().map_or(Code::Ok, Status::code)
}

/// Folds a hash into the 32 bits that the etcd API provides.
const fn fold_hash(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}
