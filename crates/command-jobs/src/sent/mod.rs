//! `althing run --send`: brings files to the workers of a job, from peer to peer.
//!
//! Each path is the share `job/NAME/DIGEST`. The submitter's own tasks run in a copy too, so that
//! all machines behave alike, and no task changes the source.

mod address;
pub(crate) mod base;
mod cache;
mod change_watch;
mod paths;
mod senders;

use std::error::Error as _;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};
use althing_process::blocking;
use althing_share::share::stream::Receiver;
use althing_share::share::{Complete, Peer, Share};
use futures_util::future::try_join_all;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::address::Address;
use self::cache::CacheSlot;
pub(super) use self::change_watch::ChangeWatch;
pub use self::paths::Paths;
pub use self::senders::Senders;
use crate::stored::Sent;

/// The pause before a full cache is tried again.
const FULL_CACHE_PAUSE: Duration = Duration::from_millis(500);

/// How a process gets the files of jobs.
#[derive(Clone, Debug)]
pub struct FileSettings {
    pub address: Address,
    pub cache_bytes: u64,
}

/// This machine's copy of a job's files. It serves them until it is dropped.
pub(super) struct LocalCopy {
    pub(super) changes: Arc<ChangeWatch>,
    peers: Vec<Peer>,
    _place: CacheSlot,
}

impl LocalCopy {
    /// Fails with [`ErrorKind::Unsupported`], because other machines may still run the job.
    pub(super) async fn fetch(
        (client, job): (&Client, &str),
        settings: &FileSettings,
        sent: &[Sent],
        on_wait: impl FnOnce(),
    ) -> Result<Self, Error> {
        let get = async {
            let place = wait_for_cache_slot(settings, sent, on_wait).await?;
            let get = |sent| reuse_or_fetch_path(client, &settings.address, job, sent, &place);
            let (peers, paths) = try_join_all(sent.iter().map(get)).await?.into_iter().unzip();
            Self::seal(place, sent, paths, peers).await
        };
        get.await.map_err(fetch_error)
    }

    /// Like [`Self::fetch`], from the [`Senders`] at the other end of a stream. It serves nobody.
    pub(crate) async fn fetch_over_stream(
        receiver: &mut Receiver<impl AsyncRead + AsyncWrite + Unpin>,
        settings: &FileSettings,
        sent: &[Sent],
    ) -> Result<Self, Error> {
        let get = async {
            let place = wait_for_cache_slot(settings, sent, || {}).await?;
            let mut paths = Vec::new();
            for sent in sent {
                let name = local_name(sent)?;
                let path = place.prepare_path(name);
                receiver.fetch(&sent.digest, path.clone(), place.similar_copies(name)).await?;
                paths.push(path);
            }
            Self::seal(place, sent, paths, Vec::new()).await
        };
        get.await.map_err(fetch_error)
    }

    /// Goes on serving, but lets other jobs take the room if they need it.
    pub(super) fn into_peers(self) -> Vec<Peer> {
        self.peers
    }

    async fn seal(
        place: CacheSlot,
        sent: &[Sent],
        paths: Vec<PathBuf>,
        peers: Vec<Peer>,
    ) -> Result<Self, Error> {
        let folder = match (sent, &paths[..]) {
            ([Sent { is_folder: true, .. }], [path]) => path.clone(),
            _ => place.folder.clone(),
        };
        let seal = move || {
            place.prune_and_make_read_only(&paths)?;
            Ok::<_, Error>((Arc::new(ChangeWatch::new(place.folder.clone(), folder)), place))
        };
        let (changes, place) = blocking(seal).await?;
        Ok(Self { changes, peers, _place: place })
    }
}

async fn wait_for_cache_slot(
    settings: &FileSettings,
    sent: &[Sent],
    on_wait: impl FnOnce(),
) -> Result<CacheSlot, Error> {
    let mut on_wait = Some(on_wait);
    loop {
        let wanted = sent.to_vec();
        let limit = settings.cache_bytes;
        match blocking(move || CacheSlot::take(&wanted, limit)).await? {
            Some(place) => return Ok(place),
            None => on_wait.take().into_iter().for_each(|tell| tell()),
        }
        tokio::time::sleep(FULL_CACHE_PAUSE).await;
    }
}

fn local_name(sent: &Sent) -> Result<&OsStr, Error> {
    let path = Path::new(OsStr::from_bytes(&sent.name.0));
    path.file_name()
        .ok_or_else(|| Error::new(ErrorKind::Input, format!("{path:?} is no name for a copy")))
}

fn fetch_error(error: Error) -> Error {
    let hint = error.next_step().map(|hint| format!("; {hint}")).unwrap_or_default();
    let message = format!("cannot get its files: {}{hint}", message_with_cause(&error));
    Error::new(ErrorKind::Unsupported, message)
}

pub(crate) fn message_with_cause(error: &Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    let cause = causes.last().map(|cause| format!(": {cause}")).unwrap_or_default();
    format!("{}{cause}", error.message())
}

/// Returns the peer that serves the copy, and its path.
async fn reuse_or_fetch_path(
    client: &Client,
    address: &Address,
    job: &str,
    sent: &Sent,
    place: &CacheSlot,
) -> Result<(Peer, PathBuf), Error> {
    let local_name = local_name(sent)?;
    let path = place.prepare_path(local_name);
    if path.exists() {
        // As a source, a kept copy needs no other peer.
        let serve =
            |at: &Address| at.share(client, &prefix(job)).versioned().without_modes().serve(&path);
        match fetch_whole_copy(address, serve).await {
            Ok((peer, found)) if found.digest == sent.digest => return Ok((peer, path)),
            Ok((peer, found)) => {
                drop(peer);
                Share::new(client, &share_name(job, &found.digest)).delete().await?;
            }
            Err(_) => {}
        }
    }

    let name = share_name(job, &sent.digest);
    let fetch = |at: &Address| {
        at.share(client, &name)
            .local_name(local_name)
            .replace(true)
            .allow_empty(true)
            .similar(place.similar_copies(local_name))
            .fetch(&place.folder)
    };

    match fetch_whole_copy(address, fetch).await {
        Ok((peer, copy)) => Ok((peer, copy.path)),
        Err(error) if error.kind() == ErrorKind::Unreachable => Err(error
            .with_hint("repeat `althing run`, with a --listen address that this machine reaches")),
        Err(error) => Err(error),
    }
}

/// Starts a peer, and waits until it has its copy. If another path or job has taken the fixed port,
/// it uses a free one: a peer that nobody reaches still gets its copy.
async fn fetch_whole_copy(
    address: &Address,
    start: impl Fn(&Address) -> Peer,
) -> Result<(Peer, Complete), Error> {
    let is_taken = |error: &Error| {
        let source = error.source().and_then(|source| source.downcast_ref());
        source.is_some_and(|cause: &io::Error| cause.kind() == io::ErrorKind::AddrInUse)
    };

    let mut peer = start(address);
    if peer.complete().await.is_err_and(|error| is_taken(&error)) {
        peer = start(&address.with_free_port());
    }
    peer.complete().await.map(|complete| (peer, complete))
}

/// Removes the names of a job's files from the engine.
pub async fn forget(
    client: &Client,
    job: &str,
    sent: impl IntoIterator<Item = &Sent>,
) -> Result<(), Error> {
    let delete = |sent: &Sent| Share::new(client, &share_name(job, &sent.digest)).delete();
    try_join_all(sent.into_iter().map(delete)).await.map(drop)
}

/// Returns the start of the names of a job's shares.
pub fn prefix(job: &str) -> String {
    format!("job/{job}")
}

fn share_name(job: &str, digest: &str) -> String {
    format!("{}/{digest}", prefix(job))
}
