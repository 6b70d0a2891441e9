use std::fmt;

use althing_testbed::Node;
use tempfile::TempDir;

/// The servers of one engine, started for the suite and gone with it; or none, where the engine is
/// a file or memory.
pub struct Deployment {
    nodes: Vec<Node>,
    url: Box<UrlOf>,
    /// Where their data is.
    _folder: Option<TempDir>,
}

/// The URL for servers at these addresses, each as `host:port`.
type UrlOf = dyn Fn(&[String]) -> String + Send + Sync;

impl Deployment {
    /// An engine without a server.
    pub fn local(url: impl Into<String>) -> Self {
        let url = url.into();
        Self { nodes: Vec::new(), url: Box::new(move |_| url.clone()), _folder: None }
    }

    /// These servers, started, with the folder that holds their data. They need not serve yet.
    pub fn start(
        folder: TempDir,
        mut nodes: Vec<Node>,
        url: impl Fn(&[String]) -> String + Send + Sync + 'static,
    ) -> Self {
        nodes.iter_mut().for_each(Node::start);
        Self { nodes, url: Box::new(url), _folder: Some(folder) }
    }

    /// The same servers, reached by another URL.
    #[must_use]
    pub fn with_url(self, url: impl Fn(&[String]) -> String + Send + Sync + 'static) -> Self {
        Self { url: Box::new(url), ..self }
    }

    /// The URL of the engine.
    pub fn url(&self) -> String {
        self.url_through(&self.addresses())
    }

    /// The URL by which its servers are reached at other addresses: those of proxies.
    pub fn url_through(&self, addresses: &[String]) -> String {
        (self.url)(addresses)
    }

    /// Where each server listens, as `host:port`.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address().to_owned()).collect()
    }

    /// The servers.
    pub fn nodes(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl fmt::Debug for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deployment").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
