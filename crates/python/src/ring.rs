//! The consistent hash ring.

use std::sync::Arc;

use althing::{Error, ErrorKind};
use althing_ring::Node;
use pyo3::prelude::*;

use crate::convert::{Fields, raise};

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Ring(pub(crate) Arc<althing_ring::Ring<String>>);

/// `althing.Node`.
#[derive(FromPyObject)]
struct NodeFields {
    name: String,
    weight: u32,
    zone: Option<String>,
    rack: Option<String>,
}

#[pymethods]
impl Ring {
    #[new]
    fn new(nodes: Vec<Fields<NodeFields>>) -> PyResult<Self> {
        let nodes = nodes.into_iter().map(|Fields(NodeFields { name, weight, zone, rack })| {
            let mut node = Node::new(name).weight(weight);
            (node.zone, node.rack) = (zone, rack);
            node
        });
        let ring = althing_ring::Ring::new(nodes).map(Arc::new);
        ring.map(Self).map_err(|error| raise(Error::new(ErrorKind::Input, error.to_string())))
    }

    fn owner(&self, key: &[u8]) -> Option<&String> {
        self.0.owner(key)
    }

    fn replicas(&self, key: &[u8], count: usize) -> Vec<&String> {
        self.0.replicas(key, count)
    }
}
