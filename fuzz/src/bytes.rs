//! Serializes a keyspace snapshot for the fuzz targets.

use std::convert::Infallible;

use althing_keyspace::Keyspace;

/// Returns the snapshot stream of a keyspace.
pub(crate) fn snapshot_bytes(keyspace: &Keyspace) -> Vec<u8> {
    let mut bytes = Vec::new();
    let Ok(()) = keyspace.snapshot().write(&mut |block| {
        bytes.extend_from_slice(block);
        Ok::<_, Infallible>(())
    });
    bytes
}
