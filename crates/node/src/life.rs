//! How far a node has come. All its listeners read this.

use tokio::sync::watch;

use crate::handle::Handle;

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
