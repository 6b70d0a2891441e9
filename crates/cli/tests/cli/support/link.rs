//! Network links between cluster members that a test can cut.

use std::net::SocketAddr;

use althing_conformance::Proxy;

/// A proxy for the connections that node `from` opens to node `to`.
#[derive(Debug)]
pub struct Link {
    pub from: usize,
    pub to: usize,
    /// The address that node `from` connects to.
    pub address: SocketAddr,
    proxy: Proxy,
}

impl Link {
    /// Opens a link to the peer address `target`.
    pub async fn open(from: usize, to: usize, target: String) -> Self {
        let proxy = Proxy::open(&target).await;
        Self { from, to, address: proxy.address(), proxy }
    }

    /// Closes open connections and rejects new ones. Data in flight is lost.
    pub fn cut(&self) {
        self.proxy.cut();
    }

    /// Accepts connections again.
    pub fn heal(&self) {
        self.proxy.heal();
    }
}

/// Cuts every link of `node` while `meanwhile` runs.
pub async fn isolate<T>(node: usize, links: &[Link], meanwhile: impl Future<Output = T>) -> T {
    let its = || links.iter().filter(|link| link.from == node || link.to == node);
    its().for_each(Link::cut);
    let result = meanwhile.await;
    its().for_each(Link::heal);
    result
}
