//! The Snapshot call, which streams a backup to the client.

use std::io::{self, Write};
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_file::users_without_etcd_password;
use althing_keyspace::{Principal, Snapshot};
use althing_replication::runtime::pace::pauses_while_active;
use http::HeaderMap;
use tokio::runtime::Handle as Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::credentials::Credentials;
use super::{Api, ETCD_CLUSTER_VERSION};
use crate::backup::{BackupFormat, BackupWriter};
use crate::metrics::Method;

/// Size of a backup message in bytes, except for the last two. Requests wait while one is sent.
const BLOB_SIZE: usize = 64 << 10;
/// Maximum number of messages buffered for a slow client.
const BUFFERED_MESSAGES_MAX: usize = 4;
/// Ratio of pause to work during a backup. A short pause is enough to hand the core to a request.
const PAUSE_FACTOR: f32 = 0.1;
/// Maximum time that the client may read nothing. The download keeps an old state in memory.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the format that a client needs: etcd's, unless the client names another.
pub(super) fn requested_format(headers: &HeaderMap) -> BackupFormat {
    let name = headers.get(BackupFormat::HEADER);
    let is_native = name.is_some_and(|name| name == BackupFormat::Althing.name());
    if is_native { BackupFormat::Althing } else { BackupFormat::Etcd }
}

impl Api {
    /// Streams a backup of this node's state, followed by its SHA-256.
    ///
    /// # Errors
    /// Fails if the node has just started and cannot catch up with the cluster.
    pub(super) async fn snapshot(
        &self,
        credentials: Credentials,
        format: BackupFormat,
    ) -> Result<ReceiverStream<Result<pb::SnapshotResponse, Status>>, Status> {
        self.handle.wait_until_caught_up().await?;
        let (messages, stream) = mpsc::channel(BUFFERED_MESSAGES_MAX);
        let api = self.clone();
        althing_spawn::task(async move {
            if let Err(status) =
                api.authenticate_and_send_snapshot(&credentials, format, &messages).await
            {
                // The client may have disconnected.
                let _ = messages.send(Err(status)).await;
            }
        });
        Ok(ReceiverStream::new(stream))
    }

    async fn authenticate_and_send_snapshot(
        &self,
        credentials: &Credentials,
        format: BackupFormat,
        messages: &mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    ) -> Result<(), Status> {
        let send = |caller| self.send_snapshot_as(caller, format, messages);
        self.run_authenticated(Method::Snapshot, credentials, send).await
    }

    async fn send_snapshot_as(
        &self,
        caller: Principal,
        format: BackupFormat,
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
        let handle = self.handle.clone();
        // A follower without clients is in use too, because commits wait for it.
        let activity =
            move || handle.metrics.client_received_bytes.get() + handle.revision().unsigned_abs();
        let sending = althing_spawn::blocking_task(move || {
            let pause = Box::new(pauses_while_active(PAUSE_FACTOR, activity));
            let mut sender = BackupSender { messages, runtime, blob: Vec::new(), left: 0, pause };
            sender.send(format, &snapshot)
        });
        let sent = sending.await;
        drop(permit);
        let sent = sent.map_err(|_| Status::unavailable("etcdserver: server stopped"))?;
        // A client that reads on must not take the start of a backup for the whole.
        sent.map_err(|_| Status::aborted("the backup is incomplete: the client stopped reading"))
    }
}

struct BackupSender {
    messages: mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    runtime: Runtime,
    /// The bytes of the next message.
    blob: Vec<u8>,
    left: u64,
    pause: Box<dyn FnMut()>,
}

impl BackupSender {
    fn send(&mut self, format: BackupFormat, snapshot: &Snapshot) -> io::Result<()> {
        let users = users_without_etcd_password(snapshot.auth());
        if format == BackupFormat::Etcd && !users.is_empty() {
            tracing::warn!(?users, "etcd cannot verify these users' passwords in this snapshot");
        }
        let writer = BackupWriter::new(format, snapshot, &mut self.pause);
        self.left = writer.file_size();
        let checksum = writer.write_body(self)?;
        // As in etcd, the checksum is a message of its own.
        self.flush()?;
        self.write_all(&checksum)?;
        self.flush()
    }
}

impl Write for BackupSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.pause)();
        // A page with a large value must not exceed the client's message limit.
        let count = bytes.len().min(BLOB_SIZE - self.blob.len());
        self.blob.extend_from_slice(&bytes[..count]);
        if self.blob.len() == BLOB_SIZE {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.blob.is_empty() {
            return Ok(());
        }
        let blob = std::mem::take(&mut self.blob);
        self.left -= blob.len() as u64;
        let remaining_bytes = self.left;
        let blob = blob.into();
        let version = ETCD_CLUSTER_VERSION.to_owned();
        let message = pb::SnapshotResponse { header: None, remaining_bytes, blob, version };
        let sending = timeout(SEND_TIMEOUT, self.messages.send(Ok(message)));
        match self.runtime.block_on(sending) {
            Ok(Ok(())) => Ok(()),
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}
