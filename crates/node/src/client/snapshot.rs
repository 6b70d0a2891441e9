//! The Snapshot call, which streams a backup to the client.

use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{Principal, Snapshot};
use ring::digest::{Context, SHA256};
use tokio::runtime::Handle as Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Api;
use super::credentials::Credentials;
use crate::backup;
use crate::metrics::Method;

/// Minimum size of a backup message in bytes, except for the last two.
const BLOB_SIZE_MIN: usize = 256 << 10;
/// Maximum number of messages buffered for a slow client.
const BUFFERED_MESSAGES_MAX: usize = 4;
/// Maximum time that the client may read nothing. The download keeps an old state in memory.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The client has disconnected or stopped reading.
struct ClientGone;

impl Api {
    /// Streams a backup of this node's state, followed by its SHA-256.
    ///
    /// # Errors
    /// Fails if the node has just started and cannot catch up with the cluster.
    pub(super) async fn snapshot(
        &self,
        credentials: Credentials,
    ) -> Result<ReceiverStream<Result<pb::SnapshotResponse, Status>>, Status> {
        self.handle.wait_until_caught_up().await?;
        let (messages, stream) = mpsc::channel(BUFFERED_MESSAGES_MAX);
        let api = self.clone();
        tokio::spawn(async move {
            if let Err(status) = api.authenticate_and_send_snapshot(&credentials, &messages).await {
                // The client may have disconnected.
                let _ = messages.send(Err(status)).await;
            }
        });
        Ok(ReceiverStream::new(stream))
    }

    async fn authenticate_and_send_snapshot(
        &self,
        credentials: &Credentials,
        messages: &mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    ) -> Result<(), Status> {
        let send = |caller| self.send_snapshot_as(caller, messages);
        self.run_authenticated(Method::Snapshot, credentials, send).await
    }

    async fn send_snapshot_as(
        &self,
        caller: Principal,
        messages: &mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    ) -> Result<(), Status> {
        // Authorize first, so that a denied caller does not occupy a download permit.
        let snapshot = self.handle.snapshot_for_backup(&caller).await?;
        let permit = self.backups.try_acquire().map_err(|_| {
            Status::resource_exhausted(
                "two snapshot downloads are already in progress; retry later",
            )
        })?;
        let messages = messages.clone();
        let runtime = Runtime::current();
        let sending = tokio::task::spawn_blocking(move || {
            let size = backup::state_size(&snapshot);
            let mut sender = BackupSender { messages, runtime, left: backup::file_size(size) };
            // Sending only fails if the client is gone, so there is no receiver for the error.
            let _ = sender.send(snapshot, size);
        });
        let sent = sending.await;
        drop(permit);
        sent.map_err(|_| Status::unavailable("etcdserver: server stopped"))
    }
}

struct BackupSender {
    messages: mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    runtime: Runtime,
    left: u64,
}

impl BackupSender {
    fn send(&mut self, snapshot: Snapshot, size: u64) -> Result<(), ClientGone> {
        let mut digest = Context::new(&SHA256);
        let mut blob = backup::header(size);
        digest.update(&blob);
        snapshot.write(&mut |block| {
            digest.update(block);
            blob.extend_from_slice(block);
            if blob.len() < BLOB_SIZE_MIN {
                return Ok(());
            }
            self.send_blob(std::mem::take(&mut blob))
        })?;
        let padding = backup::padding(size);
        digest.update(&padding);
        blob.extend_from_slice(&padding);
        if !blob.is_empty() {
            self.send_blob(blob)?;
        }
        self.send_blob(digest.finish().as_ref().to_vec())
    }

    fn send_blob(&mut self, blob: Vec<u8>) -> Result<(), ClientGone> {
        self.left -= blob.len() as u64;
        let message = pb::SnapshotResponse {
            header: None,
            remaining_bytes: self.left,
            blob: blob.into(),
            ..Default::default()
        };
        let sending = timeout(SEND_TIMEOUT, self.messages.send(Ok(message)));
        match self.runtime.block_on(sending) {
            Ok(Ok(())) => Ok(()),
            _ => Err(ClientGone),
        }
    }
}
