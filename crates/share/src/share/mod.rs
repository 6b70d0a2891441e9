//! Sharing: a file or a folder to many machines, each of which serves what it has.
//!
//! `althing::share` has the documentation for users.

mod acl;
mod address;
mod content;
mod destination;
// Shared with the command-line tool; not part of the documented API.
#[doc(hidden)]
pub mod disk;
mod files;
mod frame;
mod freshness;
mod link;
mod listing;
mod meeting;
mod network;
mod original;
mod peer;
mod permissions;
mod pull;
mod receipt;
mod reuse;
mod scan;
mod selection;
mod serve;
mod staging;
#[doc(hidden)]
pub mod stream;
mod swarm;
mod tracker;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use althing_client::Client;
use althing_client::kv::Write;
use althing_engine_api::Error;
use althing_macros::compile_once;
#[doc(hidden)]
pub use meeting::{Connection, Meeting, Side};
pub use peer::{Complete, Peer, Phase, Progress};
#[doc(hidden)]
pub use selection::Selection;
pub use tracker::{Role, Status, list};

/// A named file or folder, and the settings of this machine. `Althing::share` creates it.
#[derive(Clone, Debug)]
#[must_use = "a share does nothing until it serves or fetches"]
pub struct Share {
    client: Client,
    name: String,
    listen: Option<SocketAddr>,
    advertise: Option<String>,
    local_name: Option<OsString>,
    digest: Option<String>,
    excluded: Vec<String>,
    follows_links: bool,
    similar: Vec<PathBuf>,
    replaces: bool,
    allows_empty: bool,
    has_modes: bool,
    is_versioned: bool,
    wait: Duration,
}

impl Share {
    #[doc(hidden)]
    pub fn new(client: &Client, name: &str) -> Self {
        Self {
            client: client.clone(),
            name: name.to_owned(),
            listen: None,
            advertise: None,
            local_name: None,
            digest: None,
            excluded: Vec::new(),
            follows_links: false,
            similar: Vec::new(),
            replaces: false,
            allows_empty: false,
            is_versioned: false,
            has_modes: true,
            wait: Duration::from_secs(60),
        }
    }

    /// Sets where this peer listens. The default is a free port on all addresses, or on loopback
    /// if the engine is a file or `localhost`.
    pub fn listen(self, address: SocketAddr) -> Self {
        Self { listen: Some(address), ..self }
    }

    /// Sets the `HOST` or `HOST:PORT` at which others reach this peer, as behind a port mapping.
    pub fn advertise(self, address: impl Into<String>) -> Self {
        Self { advertise: Some(address.into()), ..self }
    }

    /// Makes [`Self::serve`] leave out what matches `pattern`, which is like a line of a
    /// `.gitignore` in the shared folder. Each call adds one.
    pub fn exclude(mut self, pattern: impl Into<String>) -> Self {
        self.excluded.push(pattern.into());
        self
    }

    /// Makes [`Self::serve`] take what each link leads to, also from outside of the folder.
    pub fn follow_links(self, follows_links: bool) -> Self {
        Self { follows_links, ..self }
    }

    /// Makes a fetch take only the version with this [digest](Complete::digest). It
    /// [waits](Self::wait) for the name to get that version.
    pub fn digest(self, digest: impl Into<String>) -> Self {
        Self { digest: Some(digest.into()), ..self }
    }

    /// Lets a fetch replace an earlier copy of this share, or whatever has the
    /// [`Self::local_name`].
    pub fn replace(self, replaces: bool) -> Self {
        Self { replaces, ..self }
    }

    /// Sets the name of the copy in its folder. The default is the source's name for it.
    pub fn local_name(self, name: impl Into<OsString>) -> Self {
        Self { local_name: Some(name.into()), ..self }
    }

    /// Lets a version without data replace a copy that has some.
    pub fn allow_empty(self, allows_empty: bool) -> Self {
        Self { allows_empty, ..self }
    }

    /// Makes [`Self::serve`] tell only whether a file is private or a program. A read-only copy
    /// then has the digest of its original.
    #[doc(hidden)]
    pub fn without_modes(self) -> Self {
        Self { has_modes: false, ..self }
    }

    /// Lets a fetch take pieces from these files or folders, such as copies of other versions.
    #[doc(hidden)]
    pub fn similar(self, similar: Vec<PathBuf>) -> Self {
        Self { similar, ..self }
    }

    /// Meets the processes that do the same under this name, whichever of two can dial.
    #[doc(hidden)]
    pub const fn meet(self, side: Side) -> Meeting {
        Meeting::new(self, side)
    }

    /// Sets how long a fetch waits while no peer sends anything. The default is a minute.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Makes [`Self::serve`] use the name `NAME/DIGEST`, with the [digest](Complete::digest) of the
    /// content. Such a name never gets other content.
    pub fn versioned(self) -> Self {
        Self { is_versioned: true, ..self }
    }

    /// Removes the name from the engine. A source that still runs writes it again.
    ///
    /// # Errors
    /// The engine fails.
    #[compile_once]
    pub async fn delete(self) -> Result<(), Error> {
        self.client.kv().write(Write::delete(self.key()?)).await?;
        self.client.kv().write(Write::delete(self.former_digests_key())).await.map(drop)
    }

    /// Makes `path` the content of this name, and serves it in the background. Fetches that have
    /// started go on with the former content.
    ///
    /// # Panics
    /// It is called outside of a tokio runtime.
    pub fn serve(self, path: impl Into<PathBuf>) -> Peer {
        let path = path.into();
        Peer::spawn(|report| swarm::serve(self, path, report))
    }

    /// Fetches the content into `folder` in the background, under the source's name for it, and
    /// serves it meanwhile and afterwards. It appears there whole, or not at all. A fetch that has
    /// stopped continues with the pieces that it has.
    ///
    /// # Panics
    /// It is called outside of a tokio runtime.
    pub fn fetch(self, folder: impl Into<PathBuf>) -> Peer {
        let folder = folder.into();
        Peer::spawn(|report| swarm::fetch(self, folder, report))
    }
}
