//! `althing run --send`: brings files to the workers of a job, from peer to peer.
//!
//! Each path is the share `job/NAME/DIGEST`. The submitter's own tasks run in a copy too, so that
//! all machines behave alike, and no task changes the source.

mod cache;
mod change_watch;
mod offer;
mod paths;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use althing::share::{Complete, Peer};
use althing::{Althing, Error, ErrorKind};
use althing_command_jobs::stored::Sent;
use clap::Args;
use futures_util::future::try_join_all;

use self::cache::Place;
pub(super) use self::change_watch::ChangeWatch;
pub(super) use self::offer::Offer;
pub(super) use self::paths::Paths;
use crate::failure::Failure;
use crate::peer::PeerAddress;
use crate::runtime::blocking;

/// The pause before a full cache is tried again.
const ROOM_PAUSE: Duration = Duration::from_millis(500);

/// The options of a process that gives or gets the files of jobs.
#[derive(Args, Clone, Debug)]
pub(super) struct FileArguments {
    #[command(flatten)]
    address: PeerAddress,
    /// Room for the files of --send, in althing/sent under XDG_CACHE_HOME or ~/.cache
    #[arg(long, value_name = "SIZE", default_value = "50GiB", env = "ALTHING_CACHE_SIZE")]
    #[arg(value_parser = crate::settings::size::parse)]
    cache_size: u64,
}

/// This machine's copy of a job's files. It serves them until it is dropped.
pub(super) struct LocalCopy {
    pub(super) changes: Arc<ChangeWatch>,
    peers: Vec<Peer>,
    _place: Place,
}

impl LocalCopy {
    /// Fails with [`ErrorKind::Unsupported`], because other machines may still run the job.
    pub(super) async fn get(
        (althing, job): (&Althing, &str),
        arguments: &FileArguments,
        sent: &[Sent],
        on_wait: impl FnOnce(),
    ) -> Result<Self, Error> {
        let get = async {
            let mut on_wait = Some(on_wait);
            let place = loop {
                let wanted = sent.to_vec();
                let limit = arguments.cache_size;
                match blocking(move || Place::take(&wanted, limit)).await? {
                    Some(place) => break place,
                    None => on_wait.take().into_iter().for_each(|tell| tell()),
                }
                tokio::time::sleep(ROOM_PAUSE).await;
            };
            let get = |sent| get_one(althing, &arguments.address, job, sent, &place.folder);
            let (peers, paths): (_, Vec<_>) =
                try_join_all(sent.iter().map(get)).await?.into_iter().unzip();
            let folder = match (sent, &paths[..]) {
                ([Sent { is_folder: true, .. }], [path]) => path.clone(),
                _ => place.folder.clone(),
            };
            let seal = move || {
                place.seal(&paths)?;
                Ok::<_, Failure>((Arc::new(ChangeWatch::new(place.folder.clone(), folder)), place))
            };
            let (changes, place) = blocking(seal).await?;
            Ok(Self { changes, peers, _place: place })
        };
        get.await.map_err(|Failure { message, cause, hint, .. }| {
            let parts = Vec::from_iter([Some(message), cause].into_iter().flatten());
            let hint = hint.map(|it| format!("; {it}")).unwrap_or_default();
            let message = format!("cannot get its files: {}{hint}", parts.join(": "));
            Error::new(ErrorKind::Unsupported, message)
        })
    }

    /// Goes on serving, but lets other jobs take the room if they need it.
    pub(super) fn into_peers(self) -> Vec<Peer> {
        self.peers
    }
}

/// Returns the peer that serves the copy, and its path.
async fn get_one(
    althing: &Althing,
    address: &PeerAddress,
    job: &str,
    sent: &Sent,
    folder: &Path,
) -> Result<(Peer, PathBuf), Failure> {
    let local_name = Path::new(OsStr::from_bytes(&sent.name.0)).file_name().unwrap_or_default();
    let path = folder.join(local_name);
    if path.is_symlink() {
        // A task has left it, and a fetch would follow it.
        let _ = std::fs::remove_file(&path);
    } else if path.exists() {
        // As a source, a kept copy needs no other peer.
        let serve = |at: &PeerAddress| {
            at.share(althing, &prefix(job)).versioned().without_modes().serve(&path)
        };
        match complete(address, serve).await {
            Ok((peer, found)) if found.digest == sent.digest => return Ok((peer, path)),
            Ok((peer, found)) => {
                drop(peer);
                althing.share(&share_name(job, &found.digest)).delete().await?;
            }
            Err(_) => {}
        }
    }
    let name = share_name(job, &sent.digest);
    let fetch = |at: &PeerAddress| {
        at.share(althing, &name)
            .local_name(local_name)
            .replace(true)
            .allow_empty(true)
            .fetch(folder)
    };
    match complete(address, fetch).await {
        Ok((peer, copy)) => Ok((peer, copy.path)),
        Err(error) if error.kind() == ErrorKind::Unreachable => Err(Failure::from(error)
            .hint("repeat `althing run`, with a --listen address that this machine reaches")),
        Err(error) => Err(error.into()),
    }
}

/// A fixed port can be that of another path or job. A peer that nobody reaches still gets its copy.
async fn complete(
    address: &PeerAddress,
    start: impl Fn(&PeerAddress) -> Peer,
) -> Result<(Peer, Complete), Error> {
    let is_taken = |error: &Error| {
        let source = std::error::Error::source(error).and_then(|it| it.downcast_ref());
        source.is_some_and(|it: &io::Error| it.kind() == io::ErrorKind::AddrInUse)
    };
    let mut peer = start(address);
    if peer.complete().await.is_err_and(|it| is_taken(&it)) {
        peer = start(&address.with_free_port());
    }
    peer.complete().await.map(|complete| (peer, complete))
}

/// Removes the names of a job's files from the engine.
pub(super) async fn forget(
    althing: &Althing,
    job: &str,
    sent: impl IntoIterator<Item = &Sent>,
) -> Result<(), Error> {
    let delete = |sent: &Sent| althing.share(&share_name(job, &sent.digest)).delete();
    try_join_all(sent.into_iter().map(delete)).await.map(drop)
}

fn prefix(job: &str) -> String {
    format!("job/{job}")
}

fn share_name(job: &str, digest: &str) -> String {
    format!("{}/{digest}", prefix(job))
}
