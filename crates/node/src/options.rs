//! Further settings of a node, for one that stands in for etcd.

use std::time::Duration;

use althing_replication::runtime::tls::{AllowedNames, TlsFiles};

/// Settings beside [`Settings`](crate::Settings), to which later versions can add.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Behaves like etcd where a node is otherwise stricter or simpler. Default `false`.
    ///
    /// - gRPC health needs no leader.
    /// - A peer whose URL has `http` may be dialed without TLS.
    /// - The hash of a revision stays when the history is compacted up to it.
    pub follows_etcd: bool,
    /// The URLs of peers whose scheme can differ from that of this node. Default: none.
    pub peer_urls: Vec<String>,
    /// Allows peer TLS without a CA, which encrypts and authenticates nobody. Default `false`.
    pub trusts_any_peer: bool,
    /// The files with which this node dials its peers. Default: those of the settings.
    pub peer_client_tls: Option<TlsFiles>,
    /// The peers that are admitted. Default: all.
    pub peer_names: AllowedNames,
    /// The clients that are admitted. Default: all.
    pub client_names: AllowedNames,
    /// Up to this size, a start raises the quota above the size of the store. Default: zero.
    pub raised_quota_max: u64,
    /// The time to apply a batch of entries from which the node warns. Default 100 ms.
    pub slow_apply: Duration,
    /// The time of a request from which the node warns. Default 300 ms.
    pub slow_request: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            follows_etcd: false,
            peer_urls: Vec::new(),
            trusts_any_peer: false,
            peer_client_tls: None,
            peer_names: AllowedNames::All,
            client_names: AllowedNames::All,
            raised_quota_max: 0,
            slow_apply: Duration::from_millis(100),
            slow_request: Duration::from_millis(300),
        }
    }
}
