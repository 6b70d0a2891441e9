//! How far a node has come. All its listeners read this.

use std::sync::atomic::Ordering;

use althing_core::Index;
use tokio::sync::watch;

use crate::handle::Handle;
use crate::initial_auth;

#[derive(Clone, Debug)]
pub(crate) enum Life {
    /// Only the probes and the metrics respond, with this reason.
    Starting(&'static str),
    Serving(Handle),
}

impl Life {
    pub(crate) const LOADING: Self = Self::Starting("the node loads its data");
    pub(crate) const WAITING_FOR_PEERS: Self = Self::Starting("the node waits for its peers");

    /// Waits until the node serves, which is without end if its start fails.
    pub(crate) async fn serving(mut life: watch::Receiver<Self>) -> Handle {
        loop {
            if let Self::Serving(handle) = &*life.borrow_and_update() {
                return handle.clone();
            }
            if life.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// The last steps of a start, during which the driver runs.
pub(crate) struct Admission {
    pub(crate) life: watch::Sender<Life>,
    pub(crate) needs_auth: bool,
    /// Dropped when nothing is left that the node can do without its peers.
    pub(crate) replaying: std::sync::mpsc::Sender<()>,
}

impl Admission {
    pub(crate) async fn run(self, handle: Handle, committed: Index) {
        handle.replica.replayed(committed).await;
        raise_quota_above_size(&handle);
        if self.needs_auth {
            self.life.send_replace(Life::WAITING_FOR_PEERS);
            drop(self.replaying);
            initial_auth::wait_for_auth(&handle).await;
        }
        self.life.send_replace(Life::Serving(handle));
    }
}

/// A store that has grown under a higher quota must still take writes.
fn raise_quota_above_size(Handle { shared, .. }: &Handle) {
    let size = shared.keyspace().size_bytes();
    let needed = (size + size / 8).min(shared.options.raised_quota_max);
    if shared.quota_bytes.fetch_max(needed, Ordering::Relaxed) < needed {
        tracing::warn!(
            "the quota is {needed} bytes, because the store has {size}; the memory limit can kill \
             this node before that, so raise it"
        );
    }
}
