//! The console: web pages that show an operator what is stuck, since when, and why.
//!
//! A request passes `access`, and `routes` gives it to one of the `pages` or `actions`. A page
//! reads through the `cache`, which all viewers share, and builds its markup from the parts in
//! `html`. Everything comes from the public API of [`althing`], and nothing is stored.

#[macro_use]
mod language;

mod access;
mod actions;
mod cache;
mod fields;
mod health;
mod history;
mod html;
mod listener;
mod pages;
mod routes;
mod section;
mod servers;
mod token;
mod view;

// The API of `althing txn serve` admits its clients in the same way.
#[doc(hidden)]
pub use self::{listener::tls_config, token::Token};

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use althing::health::{Report, Thresholds};
use althing::{EngineUrl, Error};
use althing_macros::compile_once;
use futures_util::future::BoxFuture;

use crate::access::Access;
use crate::actions::Journal;
use crate::cache::Cache;
use crate::listener::Listener;
use crate::servers::Servers;

/// What a console shows, and who may see it.
#[non_exhaustive]
pub struct Settings {
    /// The engine.
    pub engine: EngineUrl,
    /// The value of `--engine` in the commands that pages show, without secrets. Without one, the
    /// commands name the cluster's endpoints.
    pub engine_option: Option<String>,
    /// The URL of the database that has the outbox.
    pub outbox: Option<String>,
    /// The name and URL of each database that can have transactions in doubt.
    pub databases: Vec<(String, String)>,
    /// The queues to show if the engine cannot list its own, each as `QUEUE` or `QUEUE/GROUP`.
    pub queues: Vec<String>,
    /// Whether viewers may change anything.
    pub can_write: bool,
    /// The token that viewers need. Without one, it is random and part of [`Console::url`].
    pub token: Option<String>,
    /// The address at which viewers reach the console, such as that of a proxy.
    pub public_url: Option<String>,
    /// The certificate chain and the private key for HTTPS, as PEM.
    pub tls: Option<(String, String)>,
    /// The header in which a login proxy names the viewer. An action without it is refused.
    pub user_header: Option<String>,
    /// From when something needs a person.
    pub thresholds: Thresholds,
}

impl Settings {
    /// Returns the settings of a read-only console with a random token.
    pub const fn new(engine: EngineUrl) -> Self {
        Self {
            engine,
            engine_option: None,
            outbox: None,
            databases: Vec::new(),
            queues: Vec::new(),
            can_write: false,
            token: None,
            public_url: None,
            tls: None,
            user_header: None,
            thresholds: Thresholds::DEFAULT,
        }
    }
}

/// A console that listens, but does not respond before [`Console::serve`].
pub struct Console {
    app: Arc<App>,
    listener: Listener,
}

/// The state that all requests share.
struct App {
    access: Access,
    servers: Arc<Servers>,
    cache: Cache,
    journal: Journal,
    can_write: bool,
}

impl Console {
    /// Listens at `address`. It contacts no server, so it also starts during an outage.
    ///
    /// # Errors
    /// A setting is invalid, or the address is not free. An address beyond loopback needs a token,
    /// and TLS or a public `https://` URL.
    #[compile_once]
    pub async fn bind(address: SocketAddr, settings: Settings) -> Result<Self, Error> {
        access::check_exposure(address, &settings)?;
        let servers = Arc::new(Servers::new(&settings).await?);
        let listener = Listener::bind(address, settings.tls.as_ref()).await?;
        let access = Access::new(listener.address(), &settings)?;
        let cache = Cache::new();
        let journal = Journal::default();
        let can_write = settings.can_write;
        Ok(Self { app: Arc::new(App { access, servers, cache, journal, can_write }), listener })
    }

    /// Returns the address for a browser. It has the token, unless the settings have named that.
    pub fn url(&self) -> String {
        self.app.access.url()
    }

    /// Returns the address at which it listens.
    pub const fn address(&self) -> SocketAddr {
        self.listener.address()
    }

    /// Connects to the engine now, and not for the first viewer.
    ///
    /// # Errors
    /// See [`althing::Althing::connect`]. Each page tries again.
    #[compile_once]
    pub async fn connect(&self) -> Result<&althing::Althing, Error> {
        cache::in_time(self.app.servers.althing()).await
    }

    /// Returns a function that gives the current report. It shares its reads with the pages.
    pub fn reporter(&self) -> impl Fn() -> BoxFuture<'static, Report> + Send + Sync + use<> {
        let app = self.app.clone();
        move || Box::pin(health::report(app.clone()))
    }

    /// Responds to requests until it is cancelled.
    #[compile_once]
    pub async fn serve(self) -> Infallible {
        self.listener.serve(self.app).await
    }
}
