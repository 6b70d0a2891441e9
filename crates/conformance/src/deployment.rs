//! The running servers of one engine, and their URL.

use std::fmt;
use std::path::Path;

use althing_testbed::{Node, Process};
use tempfile::TempDir;

use crate::operator::Product;

/// The servers of one engine. They are killed on drop. An in-memory or file engine has none.
pub struct Deployment {
    nodes: Vec<Node>,
    url: Box<UrlBuilder>,
    /// Processes that the servers need, and that no test kills.
    helpers: Vec<Process>,
    /// Whether the servers tell their clients each other's ports.
    names_ports: bool,
    /// Holds the servers' data.
    folder: Option<TempDir>,
    /// What the servers are, if the suite may operate them.
    product: Option<Product>,
}

/// Builds the engine URL from server addresses, each `host:port`.
type UrlBuilder = dyn Fn(&[String]) -> String + Send + Sync;

impl Deployment {
    /// Returns a deployment without servers.
    pub fn local(url: impl Into<String>) -> Self {
        let url = url.into();
        Self {
            nodes: Vec::new(),
            url: Box::new(move |_| url.clone()),
            helpers: Vec::new(),
            names_ports: false,
            product: None,
            folder: None,
        }
    }

    /// Starts `nodes` and takes ownership of their data folder. Does not wait until they are ready.
    pub fn start(
        folder: TempDir,
        mut nodes: Vec<Node>,
        url: impl Fn(&[String]) -> String + Send + Sync + 'static,
    ) -> Self {
        nodes.iter_mut().for_each(Node::start);
        Self {
            nodes,
            url: Box::new(url),
            helpers: Vec::new(),
            names_ports: false,
            product: None,
            folder: Some(folder),
        }
    }

    /// Replaces the function that builds the URL.
    #[must_use]
    pub fn with_url(self, url: impl Fn(&[String]) -> String + Send + Sync + 'static) -> Self {
        Self { url: Box::new(url), ..self }
    }

    /// Keeps a process that the servers need until they are dropped.
    pub(crate) fn with_helper(mut self, helper: Process) -> Self {
        self.helpers.push(helper);
        self
    }

    /// Records that the servers tell their clients each other's ports, in Redis's protocol.
    pub(crate) fn naming_ports(self) -> Self {
        Self { names_ports: true, ..self }
    }

    pub(crate) const fn names_ports(&self) -> bool {
        self.names_ports
    }

    pub(crate) fn of(self, product: Product) -> Self {
        Self { product: Some(product), ..self }
    }

    pub(crate) const fn product(&self) -> Option<Product> {
        self.product
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.as_ref().expect("servers have a folder").path()
    }

    /// Returns the engine URL.
    pub fn url(&self) -> String {
        self.url_through(&self.addresses())
    }

    /// Returns the engine URL with other server addresses, such as those of proxies.
    pub fn url_through(&self, addresses: &[String]) -> String {
        (self.url)(addresses)
    }

    /// Returns each server's address as `host:port`.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address().to_owned()).collect()
    }

    /// Returns the servers, to kill, pause or restart them.
    pub fn nodes(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl fmt::Debug for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deployment").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
