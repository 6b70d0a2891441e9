//! The `sqlite:PATH` engine, which coordinates the processes of one machine through a file.
//!
//! SQLite serializes writers and releases the write lock of a crashed process. Every call is a
//! transaction that first deletes expired rows. Leases use the time since boot, which cannot be
//! set. After a reboot, a lease lasts at most one more lease duration.
//!
//! One thread polls the file for changes, which is cheap, and wakes the waiters.
//!
//! A process that is paused during a write blocks all others until it resumes or is killed; that is
//! inherent in sharing a file. The window is short, because the disk is not synced within it. A
//! call that gets a token or writes an entry waits for the sync afterwards, so other clients can
//! read an entry shortly before it is durable.

mod call;
mod connections;
mod file;
mod format;
mod identity;
mod messages;
mod operating;
mod pacing;
mod purging;
mod room;
mod routines;
pub(crate) mod statements;
mod watcher;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::engine::{
    Durability, Engine, Guarantees, Obstruction, Reach, Wakes, Weakness,
};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

pub use self::connections::{ClosedForFork, close_for_fork};
use super::sql::{
    Database, LEASE_RANGE, Request, Row, Server, Subscription, Topic, WRITE_PROBE_TIMEOUT,
    message_requests, take_prefix,
};
use crate::sql::messages::MessageRoutines;
use crate::sql::outbox::Dialect;
use crate::sql::unrelayed::OwnOutbox;
use crate::sql::wakeups::LocalWakeups;
use call::Call;
use file::File;
use watcher::Watcher;

/// The tables with one prefix in one file.
#[derive(Debug)]
struct SqliteServer {
    file: Arc<File>,
    watcher: Watcher,
    guarantees: Guarantees,
}

/// Returns the file that the URL names. Rejects `:memory:`, which each connection would see
/// separately.
pub fn path_of(url: &EngineUrl) -> Result<String, Error> {
    let path = url.path();
    if url.scheme() != "sqlite" || path.is_empty() || path.contains(":memory:") {
        let message = format!("`{url}` names no file");
        let hint = "for example `sqlite:locks.db`; within one process, use `mem:`";
        return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    }
    refuse_two_readings(url)?;
    let folder = Path::new(path).parent().filter(|folder| !folder.as_os_str().is_empty());
    if let Some(folder) = folder.filter(|_| !path.starts_with("file:"))
        && matches!(folder.try_exists(), Ok(false))
    {
        let message = format!("the folder {} does not exist", folder.display());
        return Err(
            Error::new(ErrorKind::Input, message).with_hint("create it, or name another file")
        );
    }
    Ok(path.to_owned())
}

/// Rejects a URL that can mean two files. SQLAlchemy reads a relative path after three slashes, and
/// sqlx reads one after two.
fn refuse_two_readings(url: &EngineUrl) -> Result<(), Error> {
    let (own, other) = match url.hosts() {
        [host, ..] if host.name != "." => (url.path(), format!("{}/{}", host.name, url.path())),
        _ if url.has_three_slashes() => (url.path(), url.path()[1..].to_owned()),
        _ => return Ok(()),
    };
    let own_file = Path::new(own);
    let other_file = Path::new(".").join(&other);
    let folder = |file: &Path| file.parent()?.canonicalize().ok();
    let is_clear = folder(&other_file).is_none_or(|it| Some(it) == folder(own_file))
        || (own_file.exists() && !other_file.exists());
    if is_clear {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Input, "the slashes after `sqlite:` can mean two files")
        .with_hint(format!("write `sqlite:{other}` or `sqlite:{own}`")))
}

/// Opens the database file, creating it if necessary.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let prefix = take_prefix(url)?;
    url.finish()?;
    let path = path_of(url)?;
    let opened = althing_spawn::blocking_task(move || {
        let file = File::open(Path::new(&path), &prefix)?;
        let guarantees = guarantees(&path, file::is_on_network_fs(Path::new(&path)));
        Ok((Arc::new(file), guarantees))
    });
    let (file, guarantees) = opened.await.map_err(|_| file::shutting_down_error())??;
    let watcher = Watcher::new(file.clone());
    Ok(Arc::new(Database(SqliteServer { file, watcher, guarantees })))
}

fn guarantees(path: &str, is_on_network_fs: bool) -> Guarantees {
    let on_network = is_on_network_fs.then(|| Weakness {
        word: "network-file",
        found: "it is on a network file system with unreliable file locks, so two machines can \
             hold one lock and corrupt the file"
            .to_owned(),
        remedy: "put the file on a local disk".to_owned(),
        is_grave: true,
    });
    Guarantees {
        engine: format!("SQLite {} in {path}", rusqlite::version()),
        reach: Reach::Machine,
        durability: Durability::Restart,
        is_fair: true,
        wakes: Wakes::Asks(watcher::POLL_INTERVAL.1),
        lease: (Duration::from_millis(100), LEASE_RANGE.1),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: on_network.into_iter().collect(),
    }
}

#[async_trait]
#[prove_send_once]
impl Server for SqliteServer {
    type ChangeWaiter = Subscription;

    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    async fn call(&self, request: Request) -> Result<Vec<Row>, Error> {
        let response = File::call(&self.file, Call::Locks(request)).await;
        self.watcher.poll_now();
        response
    }

    async fn obstruction(&self) -> Result<Option<Obstruction>, Error> {
        let probe = File::call(&self.file, Call::ProbeWrites);
        let cause = match tokio::time::timeout(WRITE_PROBE_TIMEOUT, probe).await {
            Ok(Ok(_)) => return Ok(None),
            Ok(Err(error)) => error.message().to_owned(),
            Err(_) => "another connection holds the file's write lock".to_owned(),
        };
        Ok(Some(Obstruction::Blocked(cause)))
    }

    async fn queues(&self) -> Result<Arc<dyn MessageQueues>, Error> {
        File::call(&self.file, Call::InstallQueues).await?;
        let file = self.file.clone();
        let outbox = OwnOutbox::new(Arc::new(file.clone()), Dialect::Sqlite, &file.prefix);
        Ok(crate::sql::messages::open(file, LocalWakeups::default(), outbox))
    }

    fn listen(&self, topic: Topic) -> Subscription {
        self.watcher.subscribe(topic)
    }
}

#[async_trait]
impl MessageRoutines for Arc<File> {
    async fn call(&self, request: message_requests::Request) -> Result<Vec<Row>, Error> {
        File::call(self, Call::Queues(request)).await
    }
}
