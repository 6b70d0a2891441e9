//! Tells systemd that a node is ready (`sd_notify(3)`). Does nothing without `NOTIFY_SOCKET`.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use althing_node::Handle;
use althing_os::socket::unix_address;
use althing_spawn::JoinSetExt as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Maximum wait for a quorum. `systemctl start` blocks until the notification, so an operator who
/// starts the members one after the other would otherwise never get past the first.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The pending notification of a node that is starting.
pub(crate) struct Readiness(JoinSet<()>);

impl Readiness {
    /// Begins the startup. A node without data has nothing to load and only waits for its peers.
    pub(crate) fn new(has_data: bool) -> Self {
        let mut waiting = JoinSet::new();
        if !has_data {
            waiting.spawn_boxed(async {
                sleep(QUORUM_WAIT_MAX).await;
                notify_ready();
            });
        }
        Self(waiting)
    }

    /// Notifies in the background once the node can serve a linearizable read.
    pub(crate) fn notify_when_serving(mut self, handle: Handle) {
        self.0.abort_all();
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return;
        }
        althing_spawn::task(async move {
            let serving = async {
                while handle.linearizable_barrier().await.is_err() {
                    sleep(RETRY_INTERVAL).await;
                }
            };
            // Without a quorum, the node is as ready as it can be.
            let _ = timeout(QUORUM_WAIT_MAX, serving).await;
            notify_ready();
        });
    }
}

fn notify_ready() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let send = || {
        let sender = UnixDatagram::unbound()?;
        sender.set_write_timeout(Some(Duration::from_secs(1)))?;
        sender.send_to_addr(b"READY=1\n", &unix_address(&socket)?)
    };
    if let Err(error) = send() {
        tracing::warn!("cannot notify systemd at {}: {error}", socket.display());
    }
}
