//! Reloads TLS files when they change, and warns before a certificate expires.

use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::TlsFiles;
use super::material::{Material, TlsError};
use crate::tokens::wall_clock_seconds;

/// How often the TLS files are checked for changes.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// How long before a certificate expires the warnings start, in seconds.
const NOTICE: i64 = 14 * DAY;
const DAY: i64 = 86_400;

/// A TLS configuration built from the last valid version of its files.
pub(crate) struct Current<T> {
    files: TlsFiles,
    last: Mutex<Material>,
    made: RwLock<Arc<T>>,
    /// Expiry of the active certificate in Unix seconds, or 0 if unknown.
    end: AtomicI64,
}

/// A TLS configuration for one kind of connection that can be built from PEM files.
pub(crate) trait Made: Sized + Send + Sync + 'static {
    /// Builds the configuration from the file contents.
    fn make(material: &Material) -> Result<Self, TlsError>;
}

/// The TLS acceptor for client connections.
#[derive(Clone)]
pub(crate) struct ClientTls(pub(crate) TlsAcceptor);

impl Made for ClientTls {
    fn make(material: &Material) -> Result<Self, TlsError> {
        let config: ServerConfig = material.server(&[b"h2", b"http/1.1"])?;
        Ok(Self(Arc::new(config).into()))
    }
}

/// The acceptor and connector for mutual TLS between peers.
#[derive(Clone)]
pub(crate) struct PeerTls {
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) connector: TlsConnector,
}

impl Made for PeerTls {
    fn make(material: &Material) -> Result<Self, TlsError> {
        let client: ClientConfig = material.client()?;
        let server: ServerConfig = material.server(&[])?;
        Ok(Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }
}

impl<T: Made> Current<T> {
    /// Loads the initial configuration.
    pub(crate) fn open(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let material = Material::read(&files)?;
        let made = RwLock::new(Arc::new(T::make(&material)?));
        let end = AtomicI64::new(material.not_after().unwrap_or(0));
        Ok(Arc::new(Self { files, last: Mutex::new(material), made, end }))
    }

    /// Returns the configuration for new connections.
    pub(crate) fn get(&self) -> Arc<T> {
        Arc::clone(&self.made.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reloads the configuration if the files have changed and are valid. Returns `false` if they
    /// are unchanged since the last check.
    ///
    /// A reload invalidates resumable sessions, so a client that is no longer trusted must present
    /// its certificate again.
    pub(super) fn look(&self) -> Result<bool, TlsError> {
        let material = Material::read(&self.files)?;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if *last == material {
            return Ok(false);
        }
        let (made, end) = (T::make(&material), material.not_after().unwrap_or(0));
        *last = material;
        *self.made.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(made?);
        self.end.store(end, Ordering::Relaxed);
        Ok(true)
    }

    /// Returns the expiry of the active certificate in Unix seconds, or 0 if unknown. The files may
    /// already contain a different, unusable certificate.
    pub(super) fn not_after(&self) -> i64 {
        self.end.load(Ordering::Relaxed)
    }

    /// Checks the files periodically, and passes the certificate's expiry to `tell_end` each time.
    pub(crate) async fn follow(self: Arc<Self>, tell_end: impl Fn(i64) + Send) {
        let mut told = String::new();
        let mut warned = String::new();
        loop {
            let end = self.not_after();
            tell_end(end);
            // The text changes once a day, so there is one warning per day.
            let warning = ending(end, wall_clock_seconds().cast_signed()).unwrap_or_default();
            if warning != warned {
                warned = warning;
                if !warned.is_empty() {
                    tracing::warn!("certificate {} {warned}", self.files.certificate.display());
                }
            }
            sleep(LOOK_INTERVAL).await;
            let current = Arc::clone(&self);
            // Keep slow disk reads off the consensus thread.
            let Ok(looked) = tokio::task::spawn_blocking(move || current.look()).await else {
                return;
            };
            match looked {
                Ok(false) => {}
                Ok(true) => {
                    told.clear();
                    tracing::info!("reloaded certificate {}", self.files.certificate.display());
                }
                // Log each error once. The files may be in the middle of a replacement.
                Err(error) if error.to_string() == told => {}
                Err(error) => {
                    told = error.to_string();
                    tracing::warn!(
                        "cannot reload the TLS files, keeping the old certificates: {told}"
                    );
                }
            }
        }
    }
}

/// Returns a warning if the certificate has expired or expires soon. Both arguments are Unix
/// seconds.
pub(super) fn ending(end: i64, now: i64) -> Option<String> {
    let left = end - now;
    let renew = "replace the file, which is reloaded without a restart";
    match left.div_euclid(DAY) {
        _ if end == 0 || left > NOTICE => None,
        ..0 => Some(format!("has expired, and TLS handshakes that verify it fail; {renew}")),
        0 => Some(format!("expires within a day; {renew}")),
        days => Some(format!("expires in {days} days; {renew}")),
    }
}

impl<T> fmt::Debug for Current<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Current").field("files", &self.files).finish_non_exhaustive()
    }
}
