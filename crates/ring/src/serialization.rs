//! Serde support. A ring is stored as its settings and nodes, and rebuilt when it is read.

use alloc::vec::Vec;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::node::Node;
use crate::ring::Ring;
use crate::settings::Settings;

/// A fixed input whose hash is stored with the ring, to detect a reader with a different hasher.
const HASH_CHECK_INPUT: &[u8] = b"althing-ring";

#[derive(Serialize)]
#[serde(rename = "Written")]
struct RingRef<'a, Id> {
    settings: Settings,
    hash_check: u64,
    nodes: Vec<&'a Node<Id>>,
}

#[derive(Deserialize)]
#[serde(rename = "Read", deny_unknown_fields)]
struct RingData<Id> {
    settings: Settings,
    hash_check: u64,
    nodes: Vec<Node<Id>>,
}

/// Writes the settings, the nodes in ascending id order, and a check value that identifies the
/// hasher.
impl<Id: Serialize + NodeName, H: KeyHasher> Serialize for Ring<Id, H> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let written = RingRef {
            settings: self.settings,
            hash_check: self.hasher.hash_bytes(HASH_CHECK_INPUT),
            nodes: self.nodes().collect(),
        };
        written.serialize(serializer)
    }
}

/// Fails if [`Ring::with_hasher`] fails or the hasher differs from the writer's. The input may be
/// untrusted, so the point limit is always that of [`Settings::default`].
impl<'de, Id, H> Deserialize<'de> for Ring<Id, H>
where
    Id: Deserialize<'de> + NodeName,
    H: KeyHasher + Default,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let read = RingData::<Id>::deserialize(deserializer)?;
        let hasher = H::default();
        if hasher.hash_bytes(HASH_CHECK_INPUT) != read.hash_check {
            return Err(D::Error::custom("the ring was serialized with a different hasher"));
        }
        Self::with_hasher(read.settings, hasher, read.nodes).map_err(D::Error::custom)
    }
}
