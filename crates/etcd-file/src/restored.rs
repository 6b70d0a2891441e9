//! Recognizes a data folder that `etcdutl snapshot restore` has written.
//!
//! Its log has one entry for each member, and ends with the note of a snapshot of them. An etcd
//! that has found a leader adds an entry.

use std::path::Path;

use bytes::Bytes;
use prost::Message as _;

use crate::Error;
use crate::log::{Effect, Log};

/// No cluster of etcd has more members.
const MEMBERS_MAX: u64 = 255;

/// The new cluster that a restore has described.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// etcd's ID for it, which derives from the peer URLs and the token.
    pub cluster: u64,
    /// The name of the member that this folder is for.
    pub name: String,
    /// The name and the first peer URL of each member.
    pub members: Vec<(String, String)>,
}

impl Restored {
    /// Returns `None` unless the folder is as a restore has left it.
    ///
    /// # Errors
    /// The log is unreadable.
    pub fn read(folder: &Path) -> Result<Option<Self>, Error> {
        let Some(log) = Log::open(folder)? else { return Ok(None) };
        if !log.last()?.is_some_and(|it| it.effect == Effect::Snapshot && it.index <= MEMBERS_MAX) {
            return Ok(None);
        }
        let mut entries = Vec::new();
        let mut end = 0;
        log.visit_from(0, |item| match item.effect {
            Effect::Snapshot => end = item.index,
            _ => entries.push(item.request),
        })?;
        Ok(Self::decode(log.metadata()?, entries).filter(|it| it.members.len() as u64 == end))
    }

    fn decode(metadata: Bytes, entries: Vec<Bytes>) -> Option<Self> {
        let Metadata { node, cluster } = Metadata::decode(metadata).ok()?;
        let mut own = None;
        let mut members = Vec::new();
        for entry in entries {
            let change = MemberChange::decode(entry).ok()?;
            let member: serde_json::Value = serde_json::from_slice(&change.member).ok()?;
            let name = member["name"].as_str()?;
            if change.node == node {
                own = Some(name.to_owned());
            }
            members.push((name.to_owned(), member["peerURLs"][0].as_str()?.to_owned()));
        }
        Some(Self { cluster, name: own?, members })
    }
}

/// `etcdserverpb.Metadata`.
#[derive(prost::Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// `raftpb.ConfChange`.
#[derive(prost::Message)]
struct MemberChange {
    #[prost(uint64, tag = "3")]
    node: u64,
    #[prost(bytes = "bytes", tag = "4")]
    member: Bytes,
}
