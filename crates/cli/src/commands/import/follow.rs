//! Keeps a copy of a running etcd: its snapshot, and then its watch events.

use std::fs::File;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb::event::EventType;
use althing_etcd_client::{Reason, require_leader};
use althing_etcd_file::{Database, stored_write};
use althing_keyspace::{AuthState, Importer, InvalidHistory};
use althing_node::backup::{Backup, BackupFormat};
use futures_util::{StreamExt as _, stream};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Streaming;

use super::{compare, source};
use crate::client::{Client, Effect, RESPONSE_BYTES_MAX};
use crate::commands::snapshot::{self, PartialFile, backup_failure};
use crate::failure::{Failure, Kind};
use crate::output::{Format, Progress, note, warn};
use crate::runtime::blocking;

/// Minimum timeout of a step whose duration grows with the data.
pub(super) const SLOW_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the copy follows the source's compactions, which bounds its memory.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// A copy of a running etcd. Its methods can be cancelled between two revisions.
pub(super) struct Follower {
    client: Client,
    keys: Importer,
    auth: AuthState,
    members: usize,
    peer_urls: Vec<String>,
    /// The size of etcd's snapshot.
    bytes: u64,
    watch: Option<Streaming<pb::WatchResponse>>,
    format: Format,
}

impl Follower {
    /// Loads a snapshot, by way of the temporary file `scratch`.
    pub(super) async fn start(
        client: Client,
        scratch: &PartialFile,
        format: Format,
    ) -> Result<Self, Failure> {
        let read = |database: Database| {
            Ok((
                database.keys()?,
                database.auth()?,
                database.member_count()?,
                database.peer_urls()?,
            ))
        };
        let ((keys, auth, members, peer_urls), bytes) =
            read_snapshot(&client, scratch, read).await?;
        Ok(Self { client, keys, auth, members, peer_urls, bytes, watch: None, format })
    }

    /// Applies the source's writes until it is cancelled. Reconnects without limit, because the
    /// operator ends the import. Returns only if the copy cannot continue.
    pub(super) async fn follow(&mut self) -> Failure {
        let from = self.keys.revision();
        let advice = "stop etcd's clients, then press Ctrl-C";
        note(self.format, &format!("following etcd from revision {from}; {advice}"));
        let progress = Progress::spin("");
        let mut compaction = Instant::now() + COMPACTION_INTERVAL;
        loop {
            progress.set(format!("at revision {}", self.keys.revision()));
            let step = match timeout_at(compaction, self.apply_next_events()).await {
                Ok(step) if Instant::now() < compaction => step,
                Ok(Err(failure)) => Err(failure),
                _ => {
                    compaction = Instant::now() + COMPACTION_INTERVAL;
                    self.follow_compaction().await
                }
            };
            match step {
                Ok(()) => {}
                Err(failure) if is_transient(&failure) => {
                    warn(&format!("{}; reconnecting", failure.message));
                    sleep(RECONNECT_PAUSE).await;
                }
                Err(failure) => return failure,
            }
        }
    }

    /// Returns the current revision of the source.
    pub(super) async fn source_revision(&self) -> Result<i64, Failure> {
        source::revision(&self.client).await
    }

    /// Catches up with the source and returns a copy that was compared with it.
    pub(super) async fn verified_copy(&mut self, scratch: &PartialFile) -> Result<Backup, Failure> {
        // Only a snapshot contains password hashes.
        if !source::has_same_auth(&self.client, &self.auth).await? {
            note(self.format, "reading users and roles from a second snapshot");
            self.auth = read_snapshot(&self.client, scratch, |database| database.auth()).await?.0;
        }
        // A copied key's lease can be granted after the first list, or expire before the second.
        let earlier_leases = source::leases(&self.client).await?;
        self.catch_up().await?;
        let leases = [source::leases(&self.client).await?, earlier_leases].concat();
        self.follow_compaction().await?;
        let imported = self.keys.finish(&leases, self.auth.clone()).map_err(inconsistent)?;
        snapshot::warn_about_detached_keys(&imported.detached);
        compare::compare(&self.client, &imported).await?;
        let keys = imported.keyspace.key_count();
        let revision = imported.keyspace.revision();
        note(self.format, &format!("compared {keys} keys at revision {revision}: no difference"));
        Ok(Backup {
            members: self.members,
            peer_urls: self.peer_urls.clone(),
            ..Backup::of_etcd(imported, self.bytes)
        })
    }

    async fn catch_up(&mut self) -> Result<(), Failure> {
        let revision = self.source_revision().await?;
        let mut deadline = Instant::now() + SLOW_CALL_TIMEOUT;
        while self.keys.revision() < revision {
            let before = self.keys.revision();
            match timeout(SLOW_CALL_TIMEOUT, self.apply_next_events()).await {
                Ok(Ok(())) => {}
                Ok(Err(failure)) if is_transient(&failure) => sleep(RECONNECT_PAUSE).await,
                Ok(Err(failure)) => return Err(failure),
                Err(_) => self.watch = None,
            }
            if self.keys.revision() > before {
                deadline = Instant::now() + SLOW_CALL_TIMEOUT;
            } else if Instant::now() > deadline {
                let message = format!("timed out waiting for revision {revision} from etcd");
                return Err(Failure::new(Kind::Unknown, message).hint("check etcd's health"));
            }
        }
        Ok(())
    }

    async fn follow_compaction(&mut self) -> Result<(), Failure> {
        let known = self.keys.compacted_revision().max(1);
        let oldest = source::oldest_revision(&self.client, known, self.keys.revision()).await?;
        if oldest > known {
            self.keys.compact(oldest);
        }
        Ok(())
    }

    /// Applies one watch response. It has whole revisions: the watch allows no fragments.
    async fn apply_next_events(&mut self) -> Result<(), Failure> {
        let watch = match &mut self.watch {
            Some(watch) => watch,
            None => self.watch.insert(watch_from(&self.client, self.keys.revision() + 1).await?),
        };
        let response = match watch.message().await {
            Ok(Some(response)) if !response.canceled => response,
            ended => {
                self.watch = None;
                return Err(watch_failure(ended));
            }
        };
        let mut sub = 0;
        for event in &response.events {
            let Some(kv) = &event.kv else { continue };
            sub = if kv.mod_revision == self.keys.revision() { sub + 1 } else { 0 };
            let write = stored_write(kv, sub, event.r#type() == EventType::Delete);
            self.keys.push(write).map_err(inconsistent)?;
        }
        Ok(())
    }
}

/// Also returns the size of the snapshot.
async fn read_snapshot<T: Send + 'static>(
    client: &Client,
    scratch: &PartialFile,
    read: fn(Database) -> Result<T, althing_etcd_file::Error>,
) -> Result<(T, u64), Failure> {
    snapshot::download(client, BackupFormat::Etcd, scratch).await?;
    let _progress = Progress::spin("reading the snapshot");
    let file = File::open(scratch.path());
    // The open file stays readable, and no copy of the keys remains if this process is killed.
    let _ = std::fs::remove_file(scratch.path());
    let contents = blocking(move || {
        let file = file?;
        let bytes = file.metadata()?.len();
        read(Database::open(file)?).map(|contents| (contents, bytes))
    })
    .await;
    contents.map_err(|error| backup_failure("etcd's snapshot".as_ref(), &error.into()))
}

async fn watch_from(
    client: &Client,
    start_revision: i64,
) -> Result<Streaming<pb::WatchResponse>, Failure> {
    let watch = |channel| async move {
        let key = vec![0].into();
        let range_end = vec![0].into();
        let all = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(all)) };
        let requests = require_leader(stream::iter([request]).chain(stream::pending()));
        WatchClient::new(channel)
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
            .watch(requests)
            .await
    };
    // etcd reports an expired token only inside the stream. Another call renews it.
    source::revision(client).await?;
    client.call(Effect::Read, watch).await
}

fn watch_failure(ended: Result<Option<pb::WatchResponse>, tonic::Status>) -> Failure {
    let interrupted = Failure::new(Kind::Unknown, "the watch on etcd was interrupted");
    match ended {
        Ok(Some(response)) if response.compact_revision > 0 => {
            Failure::new(Kind::Other, "etcd compacted writes that the import has not read yet")
                .hint("run the import again, and let etcd keep more history meanwhile")
        }
        Ok(Some(response))
            if Reason::of(&tonic::Status::unknown(&response.cancel_reason)).needs_new_token() =>
        {
            interrupted.cause(response.cancel_reason)
        }
        Ok(Some(response)) => {
            Failure::new(Kind::Other, "etcd cancelled the watch").cause(response.cancel_reason)
        }
        Ok(None) => interrupted,
        Err(status) => interrupted.cause(status.message()),
    }
}

const fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind, Kind::Unreachable | Kind::Unknown | Kind::NoLeader)
}

fn inconsistent(error: InvalidHistory) -> Failure {
    Failure::new(Kind::Other, "etcd's snapshot and its events do not fit together")
        .cause(error)
        .hint("check with `etcdctl endpoint hashkv --cluster` that the members agree")
}
