//! The engine `sqlite:PATH`, for the processes of one machine: a file, and no server.
//!
//! Writers come one after the other: SQLite sees to that, and it ends the turn of one that dies. So
//! every call is a transaction in which what is over is removed first. Leases are counted by the
//! clock that the machine counts since it was started, which nobody can set; after a restart all of
//! them are over, for none of their holders lives.
//!
//! Whoever waits is told by one thread, which looks often, and cheaply, whether the file has
//! changed.
//!
//! A process that is stopped in the middle of a write stops all others until it goes on or is
//! killed: nothing that shares a file can help that. But such a moment is short, since nobody waits
//! for the disk then. Whoever gets a token or has written an entry waits for it afterwards; others
//! may read an entry in the moment before.

mod file;
mod identity;
mod routines;
mod watcher;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::sql::{Database, LEASE_RANGE, Row, Server, Subscription, Topic, Value, prefix};
use crate::engine::{Durability, Engine, Guarantees, Reach, Wakes, Weakness};
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};
use file::File;
use watcher::Watcher;

/// The tables of one prefix in one file.
#[derive(Debug)]
struct Tables {
    file: Arc<File>,
    watcher: Watcher,
    guarantees: Guarantees,
}

/// The file that a URL names. What is in memory is another one for each connection.
pub(crate) fn path_of(url: &EngineUrl) -> Result<String, Error> {
    let path = url.path();
    if url.scheme() != "sqlite" || path.is_empty() || path.contains(":memory:") {
        let message = format!("`{url}` names no file");
        let hint = "for example `sqlite:locks.db`; within one process, use `mem:`";
        return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    }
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

/// Opens a file, which is made if there is none.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let prefix = prefix(url)?;
    url.finish()?;
    let path = path_of(url)?;
    let opened = tokio::task::spawn_blocking(move || {
        let file = File::open(Path::new(&path), &prefix)?;
        let guarantees = guarantees(&path, file::is_on_network(Path::new(&path)));
        Ok((Arc::new(file), guarantees))
    });
    let (file, guarantees) = opened.await.map_err(|_| file::ending())??;
    let watcher = Watcher::new(file.clone());
    Ok(Arc::new(Database(Tables { file, watcher, guarantees })))
}

fn guarantees(path: &str, is_on_network: bool) -> Guarantees {
    let on_network = is_on_network.then(|| Weakness {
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
        wakes: Wakes::Asks(watcher::LOOKS.1),
        lease: (Duration::from_millis(100), LEASE_RANGE.1),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: on_network.into_iter().collect(),
    }
}

#[async_trait]
impl Server for Tables {
    type ChangeWaiter = Subscription;

    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    async fn call(&self, routine: &'static str, arguments: &[Value]) -> Result<Vec<Row>, Error> {
        let answer = self.file.call(routine, arguments).await;
        self.watcher.look();
        answer
    }

    fn listen(&self, topic: Topic) -> Subscription {
        self.watcher.subscribe(topic)
    }
}
