//! What Althing's own engines and brokers share. It is no part of the contract.

pub mod batch;
pub mod consuming;
pub mod cursor;
pub mod format;
pub mod hash;
pub mod idle;
pub mod line;
pub mod logging;
pub mod login;
pub mod member_names;
pub mod pem;
pub mod planted;
pub mod runtime_probe;
pub mod schemes;
pub mod stored_claim;
pub mod turns;

/// A node of a cluster that runs in this process. Dropping it stops the node.
pub trait LocalNode: Send + Sync {
    /// Returns a future that completes when the node has stopped, or has taken too long for that.
    fn stopped(&self) -> futures_util::future::BoxFuture<'static, ()>;
}
