//! The identity file: the cluster, node and protocol that a data folder belongs to.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{ClusterId, Disk, DiskError, NodeId};

use crate::{OpenError, atomic_file};

pub(crate) const FILE: &str = "identity";

/// The format version of the whole folder. It increases with every change to any file format.
const FORMAT_VERSION: u32 = 4;
const MAGIC: &[u8; 8] = b"ALTHNODE";
const SIZE_MAX: usize = 256;
const PROTOCOL_SIZE_MAX: usize = 64;

/// The owner of a data folder, fixed when the folder is first opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The node that owns the folder.
    pub node: NodeId,
    /// The consensus protocol under which the log is written, such as `raft`; at most 64 bytes.
    pub protocol: String,
}

/// How far the initialization of a folder has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitStage {
    /// The identity is written. The log may not exist yet, and nothing was committed.
    Claimed,
    /// The log was created. From now on, a missing log means data loss.
    Initialized,
}

/// The content of the identity file.
pub(crate) struct IdentityFile {
    pub(crate) identity: Identity,
    pub(crate) stage: InitStage,
}

/// Reads the identity file, if it exists.
pub(crate) fn load<D: Disk>(disk: &D) -> Result<Option<IdentityFile>, OpenError> {
    let Some(bytes) = atomic_file::read(disk, FILE, SIZE_MAX)? else { return Ok(None) };
    let damaged = |why| OpenError::Damaged { file: FILE.into(), offset: 0, why };
    let mut reader = Reader::new(&bytes);
    let version =
        decode_magic_and_version(&mut reader).map_err(|_| damaged("malformed content"))?;
    if version < FORMAT_VERSION {
        return Err(damaged("no release has written this format"));
    }
    if version > FORMAT_VERSION {
        let supported = FORMAT_VERSION;
        return Err(OpenError::NewerFormat { file: FILE.into(), found: version, supported });
    }
    let (identity, stage) = decode(&mut reader).map_err(|_| damaged("malformed content"))?;
    Ok(Some(IdentityFile { identity, stage }))
}

/// Writes the identity file atomically and durably.
pub(crate) fn save<D: Disk>(
    disk: &D,
    identity: &Identity,
    stage: InitStage,
) -> Result<(), DiskError> {
    assert!(identity.protocol.len() <= PROTOCOL_SIZE_MAX, "the protocol name is too long");
    let mut bytes = MAGIC.to_vec();
    let mut writer = Writer(&mut bytes);
    writer.u32(FORMAT_VERSION);
    writer.bool(stage == InitStage::Initialized);
    writer.u64(identity.cluster.0);
    writer.u64(identity.node.number());
    writer.bytes(identity.protocol.as_bytes());
    atomic_file::write(disk, FILE, bytes)
}

/// Checks that the folder belongs to the expected cluster, node and protocol.
pub(crate) fn check_matches(found: Identity, expected: &Identity) -> Result<(), OpenError> {
    if found.cluster != expected.cluster {
        let found = found.cluster;
        let expected = expected.cluster;
        return Err(OpenError::OtherCluster { found, expected });
    }
    if found.node != expected.node {
        return Err(OpenError::OtherNode { found: found.node, expected: expected.node });
    }
    if found.protocol != expected.protocol {
        let found = found.protocol;
        let expected = expected.protocol.clone();
        return Err(OpenError::OtherProtocol { found, expected });
    }
    Ok(())
}

fn decode_magic_and_version(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    if reader.take(MAGIC.len())? != MAGIC {
        return Err(DecodeError::Invalid { what: "wrong magic bytes" });
    }
    reader.u32()
}

fn decode(reader: &mut Reader<'_>) -> Result<(Identity, InitStage), DecodeError> {
    let stage = if reader.bool()? { InitStage::Initialized } else { InitStage::Claimed };
    let cluster = ClusterId(reader.u64()?);
    let node =
        NodeId::new(reader.u64()?).ok_or(DecodeError::Invalid { what: "node id is zero" })?;
    let protocol = reader.string(PROTOCOL_SIZE_MAX)?;
    reader.finish()?;
    Ok((Identity { cluster, node, protocol }, stage))
}
