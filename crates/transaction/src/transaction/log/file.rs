//! A decision log in a local folder.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use althing_core::codec::{Reader, Writer};
use althing_core::{
    Ballot, ClusterId, Configuration, Entry, Index, LogId, NodeId, Payload, Record,
};
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use althing_storage::{
    Identity, OpenError, OpenedStore, Options, RealDisk, SnapshotError, SnapshotStore, Store, Wal,
};
use async_trait::async_trait;
use tokio::sync::oneshot;

use super::{
    BranchDatabases, DecisionLog, UnfinishedTransactions, await_flush, decode_decision,
    encode_decision,
};
use crate::transaction::id::TransactionId;

/// The protocol name stored in the folder's identity file.
const PROTOCOL: &str = "decisions";
/// The start of the name of a file that has the token of a database.
const BINDING_FILE_PREFIX: &str = "database-";
/// Maximum requests queued for the writer thread.
const QUEUED_REQUESTS_MAX: usize = 4096;
/// Number of records after which the log is compacted to its unfinished transactions.
const COMPACT_AFTER_RECORDS: u64 = 50_000;

/// A decision log stored in the same write-ahead log format that a server node uses.
///
/// One thread writes. Requests that arrive during a write are batched into one sync (group commit).
#[derive(Debug)]
pub(super) struct FileLog {
    log_id: u64,
    folder: PathBuf,
    unfinished: Arc<Mutex<BTreeMap<TransactionId, BranchDatabases>>>,
    requests: Option<SyncSender<Request>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Request {
    Commit(PendingCommit),
    End(TransactionId),
    /// Acknowledged after all earlier commits are written. After a write error it is not
    /// acknowledged, because a record that may be on disk must not be treated as missing.
    Flush(oneshot::Sender<()>),
}

/// A commit record and the channel that reports its write.
type PendingCommit = (TransactionId, BranchDatabases, oneshot::Sender<Result<(), Error>>);

impl FileLog {
    /// Opens or creates the log in a folder.
    pub(super) fn open(folder: &str) -> Result<Self, Error> {
        let folder = Path::new(folder);
        let failed = |error| open_error(error, folder);
        let disk = RealDisk::open(folder).map_err(failed)?;
        let absolute = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());

        let found = Store::identity(&disk).map_err(failed)?;
        let cluster = found.map_or_else(|| ClusterId(rand::random()), |found| found.cluster);
        let identity = Identity { cluster, node: node_id(), protocol: PROTOCOL.to_owned() };
        let opened =
            Store::open(disk, identity, Options::default(), rand::random()).map_err(failed)?;

        let unfinished = replay(&opened).map_err(|why| {
            let message = format!("the decision log in {} cannot be read: {why}", folder.display());
            Error::new(ErrorKind::Server, message)
        })?;
        let unfinished = Arc::new(Mutex::new(unfinished));
        let last = opened.recovered.entries.last().map_or(opened.recovered.begin, |last| last.id);
        let log_writer = LogWriter {
            wal: opened.wal,
            snapshots: opened.snapshots,
            unfinished: unfinished.clone(),
            last: last.index,
            compacted: opened.recovered.begin.index,
        };

        let (sender, requests) = sync_channel(QUEUED_REQUESTS_MAX);
        let thread = std::thread::Builder::new()
            .name("althing-decisions".to_owned())
            .spawn(move || {
                log_writer.write_loop(&requests);
                reject_remaining_commits(&requests);
            })
            .map_err(|error| {
                Error::new(ErrorKind::Server, "cannot start the writer thread of the decision log")
                    .with_source(error)
            })?;

        let log_id = cluster.0;
        let requests = Some(sender);
        let thread = Some(thread);
        Ok(Self { log_id, folder: absolute, unfinished, requests, thread })
    }

    /// Returns the file with the token of a database.
    fn binding_file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{BINDING_FILE_PREFIX}{name}"))
    }

    async fn work_on<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let message = format!("cannot use {}", path.display());
        let done = althing_spawn::blocking_task(move || work(&path)).await;
        done.unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| Error::new(ErrorKind::Server, format!("{message}: {error}")))
    }

    /// Queues a request for the writer. Waits without a time limit while the queue is full.
    async fn enqueue(&self, mut request: Request) -> Result<(), Error> {
        let Some(requests) = &self.requests else { return Err(log_failed_error()) };
        loop {
            match requests.try_send(request) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(back)) => request = back,
                Err(TrySendError::Disconnected(_)) => return Err(log_failed_error()),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Returns the fixed node ID under which the log is stored.
fn node_id() -> NodeId {
    NodeId::new(1).expect("1 is a valid node ID")
}

fn open_error(error: OpenError, folder: &Path) -> Error {
    let path = folder.display();
    match &error {
        OpenError::InUse { .. } => {
            let message = format!("the decision log in {path} is in use by another process");
            let hint = "give each process a separate folder, or use an `etcd://` decision log";
            Error::new(ErrorKind::Busy, message).with_hint(hint)
        }
        OpenError::Damaged { file, offset, why } => {
            let message = format!(
                "the decision log in {path} is damaged: {file} at byte {offset}: {why}; it is \
                 not used for recovery, because a committed transaction could appear aborted"
            );
            let hint = "open a new log and resolve the prepared transactions manually; do not \
                        restore an older copy, which would roll back later commits";
            Error::new(ErrorKind::Server, message).with_hint(hint)
        }
        OpenError::OtherProtocol { .. } | OpenError::NoIdentity { .. } => {
            let message = format!("the folder {path} is not a decision log");
            Error::new(ErrorKind::Input, message)
        }
        OpenError::Disk(_) => Error::new(
            ErrorKind::Server,
            format!("cannot open the decision log in {path}: {error}"),
        ),
        _ => {
            Error::new(ErrorKind::Input, format!("cannot open the decision log in {path}: {error}"))
        }
    }
}

/// Rebuilds the set of unfinished transactions from the snapshot and the log.
fn replay(
    opened: &OpenedStore<RealDisk>,
) -> Result<BTreeMap<TransactionId, BranchDatabases>, String> {
    let mut unfinished = BTreeMap::new();
    if let Some(id) = opened.snapshot {
        let text = |error: SnapshotError| error.to_string();
        let mut reader = opened.snapshots.read(id).map_err(text)?;
        let mut bytes = Vec::new();
        while let Some(block) = reader.next_block().map_err(text)? {
            bytes.extend_from_slice(block);
        }
        let mut reader = Reader::new(&bytes);
        while reader.remaining() > 0 {
            let (id, databases) =
                decode_decision(&mut reader).map_err(|error| error.to_string())?;
            unfinished.insert(id, databases);
        }
    }

    let after = opened.snapshot.unwrap_or_default().index;
    for entry in opened.recovered.entries.iter().filter(|entry| entry.id.index > after) {
        let Payload::Command(bytes) = &entry.payload else { continue };
        let mut reader = Reader::new(bytes);
        let is_commit = reader.bool().map_err(|error| error.to_string())?;
        let (id, databases) = decode_decision(&mut reader).map_err(|error| error.to_string())?;
        if is_commit {
            unfinished.insert(id, databases);
        } else {
            unfinished.remove(&id);
        }
    }
    Ok(unfinished)
}

/// The state of the writer thread.
struct LogWriter {
    wal: Wal<RealDisk>,
    snapshots: SnapshotStore<RealDisk>,
    unfinished: Arc<Mutex<BTreeMap<TransactionId, BranchDatabases>>>,
    last: Index,
    /// The index up to which the log is compacted.
    compacted: Index,
}

impl LogWriter {
    fn write_loop(mut self, requests: &Receiver<Request>) {
        /// Idle time after which buffered end records are written. Without its end record, recovery
        /// looks for a transaction's commit markers, and those expire.
        const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(60);
        // End records are buffered until the next commit or the idle timeout.
        let mut ended = Vec::new();
        loop {
            let first = match requests.recv_timeout(IDLE_FLUSH_INTERVAL) {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => {
                    if !ended.is_empty() && self.write(&[], &mut ended).is_err() {
                        return;
                    }
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => break,
            };

            let batch: Vec<Request> = std::iter::once(first).chain(requests.try_iter()).collect();
            let mut commits = Vec::new();
            let mut flushes = Vec::new();
            for request in batch {
                match request {
                    Request::Commit(commit) => commits.push(commit),
                    Request::End(id) => ended.push(id),
                    Request::Flush(response) => flushes.push(response),
                }
            }

            if !commits.is_empty() {
                let written = self.write(&commits, &mut ended);
                for (_, _, response) in commits {
                    // The caller may have stopped waiting. The decision stands regardless.
                    let _ = response.send(written.clone());
                }
                if written.is_err() || self.compact_if_needed().is_err() {
                    return;
                }
            }

            for response in flushes {
                let _ = response.send(());
            }
        }
        // A lost end record only makes the next start check the databases again.
        let _ = self.write(&[], &mut ended);
        // Without the closing mark, damage to the last decision looks like a torn write.
        let _ = self.wal.close();
    }

    fn write(
        &mut self,
        commits: &[PendingCommit],
        ended: &mut Vec<TransactionId>,
    ) -> Result<(), Error> {
        let none = BranchDatabases::new();
        let records = commits.iter().map(|(id, databases, _)| (true, id, databases));
        let records = records.chain(ended.iter().map(|id| (false, id, &none)));
        let entries: Vec<Entry> = records
            .map(|(is_commit, id, databases)| {
                self.last = self.last.next();
                let mut bytes = Vec::new();
                let mut writer = Writer(&mut bytes);
                writer.bool(is_commit);
                encode_decision(*id, databases, &mut writer);
                Entry { id: entry_id(self.last), payload: Payload::Command(bytes.into()) }
            })
            .collect();

        if entries.is_empty() {
            return Ok(());
        }
        self.wal.commit(&[Record::Append(entries)]).map_err(write_error)?;
        ended.clear();
        let kept = commits.iter().map(|(id, databases, _)| (*id, databases.clone()));
        lock(&self.unfinished).extend(kept);
        Ok(())
    }

    /// Snapshots the unfinished transactions and truncates the log, if it has grown long.
    fn compact_if_needed(&mut self) -> Result<(), Error> {
        if self.last.since(self.compacted) < COMPACT_AFTER_RECORDS {
            return Ok(());
        }

        let id = entry_id(self.last);
        let mut bytes = Vec::new();
        for (id, databases) in &*lock(&self.unfinished) {
            encode_decision(*id, databases, &mut Writer(&mut bytes));
        }

        let members = Configuration::of([node_id()]);
        let mut snapshot = self.snapshots.write(id, &members).map_err(write_error)?;
        snapshot.write(&bytes).map_err(write_error)?;
        snapshot.finish().map_err(write_error)?;

        self.wal.commit(&[Record::Begin(id)]).map_err(write_error)?;
        self.wal.purge_before(id).map_err(write_error)?;
        self.snapshots.remove_older_than(id).map_err(write_error)?;
        self.compacted = self.last;
        Ok(())
    }
}

/// Rejects requests that arrive after a disk failure. These commits were never written.
fn reject_remaining_commits(requests: &Receiver<Request>) {
    for request in requests {
        if let Request::Commit((_, _, response)) = request {
            let _ = response.send(Err(log_failed_error().with_kind(ErrorKind::Aborted)));
        }
    }
}

const fn entry_id(index: Index) -> LogId {
    LogId::new(Ballot::unvoted(1), index)
}

fn write_error(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    let message = "cannot write the decision log; the outcome of the transaction is unknown";
    let hint = "repair the disk and restart the program; recovery then resolves the transaction";
    Error::new(ErrorKind::Unknown, message).with_hint(hint).with_source(error)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

fn log_failed_error() -> Error {
    let message = "the decision log has failed and accepts no more commits";
    Error::new(ErrorKind::Server, message).with_hint("repair the disk and restart the program")
}

#[async_trait]
#[prove_send_once]
impl DecisionLog for FileLog {
    fn log_id(&self) -> u64 {
        self.log_id
    }

    async fn commit(&self, id: TransactionId, databases: BranchDatabases) -> Result<(), Error> {
        let (response, written) = oneshot::channel();
        // The request was not queued, so the transaction is certainly not committed.
        let aborted = |error: Error| error.with_kind(ErrorKind::Aborted);
        self.enqueue(Request::Commit((id, databases, response))).await.map_err(aborted)?;
        written.await.unwrap_or_else(|_| Err(log_failed_error().with_kind(ErrorKind::Unknown)))
    }

    fn end(&self, id: TransactionId) {
        if lock(&self.unfinished).remove(&id).is_none() {
            return;
        }
        // If the queue is full, the next start checks the databases again.
        let _ = self.requests.as_ref().map(|requests| requests.try_send(Request::End(id)));
    }

    async fn binding(&self, name: &str) -> Result<Option<String>, Error> {
        self.work_on(self.binding_file(name), |path| match std::fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        })
        .await
    }

    async fn bind(&self, name: &str, token: &str) -> Result<(), Error> {
        let token = token.to_owned();
        self.work_on(self.binding_file(name), move |path| {
            althing_os::files::replace(path, token.as_bytes(), 0o666)
        })
        .await
    }

    async fn bound_names(&self) -> Result<Vec<String>, Error> {
        self.work_on(self.folder.clone(), |folder| {
            let mut names = Vec::new();
            for entry in std::fs::read_dir(folder)? {
                let file = entry?.file_name();
                let name = file.to_str().and_then(|file| file.strip_prefix(BINDING_FILE_PREFIX));
                names.extend(
                    name.filter(|name| !name.ends_with(althing_os::files::PARTIAL_SUFFIX))
                        .map(str::to_owned),
                );
            }
            Ok(names)
        })
        .await
    }

    async fn unfinished(&self) -> Result<UnfinishedTransactions, Error> {
        let (response, written) = oneshot::channel();
        let flushed = async {
            self.enqueue(Request::Flush(response)).await?;
            written.await.map_err(|_| log_failed_error())
        };
        await_flush(flushed).await?;
        Ok(UnfinishedTransactions {
            committed: lock(&self.unfinished).clone(),
            ..UnfinishedTransactions::default()
        })
    }
}

impl Drop for FileLog {
    /// Waits for the writer to finish, so that the folder can be reopened.
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the writer.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn files(path: PathBuf) -> Vec<PathBuf> {
        let Ok(entries) = std::fs::read_dir(&path) else { return vec![path] };
        entries.flatten().flat_map(|entry| files(entry.path())).collect()
    }

    #[tokio::test]
    async fn damage_to_the_last_decision_is_reported() {
        const NAME: &str = "last-decision";
        let folder = tempfile::tempdir().expect("a temporary folder");
        let open = || FileLog::open(folder.path().to_str().expect("UTF-8"));
        let log = open().expect("a new log");
        let id = TransactionId { log_id: log.log_id(), run: 1, number: 1 };
        log.commit(id, BranchDatabases::from([(1, NAME.to_owned())])).await.expect("a write");
        drop(log);
        for file in files(folder.path().to_owned()) {
            let mut bytes = std::fs::read(&file).expect("a file");
            let mut start = bytes.windows(NAME.len()).take(1 << 16);
            if let Some(at) = start.position(|window| window == NAME.as_bytes()) {
                bytes[at] ^= 1;
                std::fs::write(&file, bytes).expect("a file");
            }
        }
        let error = open().expect_err("a damaged decision must not be treated as missing");
        assert!(error.message().contains("damaged"), "{error}");
    }
}
