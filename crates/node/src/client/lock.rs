//! The Lock service. The first member of the wait queue holds the lock.

use althing_etcd_api::v3lockpb as pb;
use althing_keyspace::{Command, DeleteRange, Reply, Value};
use tonic::Status;

use super::credentials::Credentials;
use super::grpc::service;
use super::{Api, convert};
use crate::metrics::Method;

impl Api {
    pub(super) async fn lock(
        &self,
        credentials: Credentials,
        message: pb::LockRequest,
    ) -> Result<pb::LockResponse, Status> {
        self.run_authenticated(Method::Lock, &credentials, |caller| async move {
            let entry =
                self.enqueue(&caller, &message.name, message.lease, Value::default()).await?;
            let (entry, revision) = entry.wait_until_first().await?;
            let header = Some(self.header(revision, self.handle.replica.term()));
            Ok(pb::LockResponse { header, key: convert::key_to_bytes(&entry.key) })
        })
        .await
    }

    pub(super) async fn unlock(
        &self,
        credentials: Credentials,
        message: pb::UnlockRequest,
    ) -> Result<pb::UnlockResponse, Status> {
        self.run_authenticated(Method::Unlock, &credentials, |caller| async move {
            let delete = DeleteRange::key(message.key.as_ref());
            let applied = self.handle.propose(&caller, Command::DeleteRange(delete)).await?;
            let Reply::DeleteRange(reply) = applied.reply else {
                unreachable!("a delete command returns a delete reply");
            };
            Ok(pb::UnlockResponse { header: Some(self.header(reply.revision, applied.term)) })
        })
        .await
    }
}

service! {
    pb::lock_server::Lock =>
    lock(LockRequest) -> LockResponse,
    unlock(UnlockRequest) -> UnlockResponse;
}
