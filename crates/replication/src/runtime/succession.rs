//! Keeps a recovery from leaving two clusters.
//!
//! A forced or restored cluster records those that it replaces, and tells their members that they
//! are removed. A member stores that verdict, so it stays down also while the new cluster is.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use althing_core::{ClusterId, ClusterIdentity, Configuration, NodeId, Payload};
use althing_storage::recognition::IdentityRecord;
use althing_storage::{RealDisk, Store};
use serde_json::{Value, json};

use crate::runtime::Settings;
use crate::runtime::initial_settings::has_data;
use crate::runtime::members::MembershipView;
use crate::runtime::recovery::{initial_configuration, open_stopped};

pub const FILES: [&str; 2] = [PREDECESSORS_FILE, VERDICT_FILE];
const PREDECESSORS_FILE: &str = "replaces.json";
const VERDICT_FILE: &str = "removed";
const PREDECESSORS_MAX: usize = 32;

/// The clusters that this one replaces, the latest first.
#[derive(Clone, Debug, Default)]
pub struct Predecessors(Vec<Predecessor>);

#[derive(Clone, Debug)]
struct Predecessor {
    cluster: ClusterId,
    identity: Option<ClusterIdentity>,
    /// The addresses of its other members.
    peers: Vec<String>,
}

impl Predecessors {
    /// Returns the clusters of the stopped nodes in `folders`, and those that they replace. A
    /// recovery must work on a damaged folder too, so this has what can be read.
    pub fn of_stopped_nodes(folders: &[PathBuf]) -> Self {
        let of_node =
            |folder: &PathBuf| Predecessor::read(folder).into_iter().chain(Self::load(folder).0);

        let mut all: Vec<Predecessor> = Vec::new();
        for found in folders.iter().flat_map(of_node) {
            let is_same = |known: &Predecessor| {
                (known.cluster, known.identity) == (found.cluster, found.identity)
            };
            if all.len() < PREDECESSORS_MAX && !all.iter().any(is_same) {
                all.push(found);
            }
        }
        Self(all)
    }

    pub(crate) fn load(folder: &Path) -> Self {
        let bytes = match fs::read(folder.join(PREDECESSORS_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::default(),
            bytes => bytes.unwrap_or_default(),
        };
        let records = serde_json::from_slice::<Vec<Value>>(&bytes).ok();
        let all = records.and_then(|all| all.iter().map(Predecessor::decode).collect());
        if all.is_none() {
            tracing::warn!("cannot read {PREDECESSORS_FILE}, so keep the replaced members down");
        }
        Self(all.unwrap_or_default())
    }

    /// Call it before the new `folder` takes the place of the old.
    pub fn save(&self, folder: &Path) -> io::Result<()> {
        let records = Value::from_iter(self.0.iter().map(Predecessor::encode));
        write_synced(folder, PREDECESSORS_FILE, &records.to_string())
    }

    /// Returns the addresses of the other members of the latest one.
    pub fn peers(&self) -> &[String] {
        self.0.first().map_or(&[], |latest| &latest.peers)
    }

    pub(crate) fn clusters(&self) -> Vec<ClusterId> {
        self.0.iter().map(|predecessor| predecessor.cluster).collect()
    }

    /// Returns whether a peer with this cluster ID and identity belongs to one of them. A second
    /// restore of one backup has the ID of the first, so the identity decides if there is one.
    pub(crate) fn includes(
        &self,
        (cluster, identity): (ClusterId, Option<ClusterIdentity>),
        own: ClusterId,
    ) -> bool {
        self.0.iter().filter(|it| it.cluster == cluster).any(|it| match it.identity {
            Some(_) => it.identity == identity,
            None => cluster != own,
        })
    }
}

impl Predecessor {
    fn read(folder: &Path) -> Option<Self> {
        let disk = has_data(folder).then(|| RealDisk::open(folder))?.ok()?;
        let owner = Store::identity(&disk).ok()??;
        let stored = IdentityRecord::load(&disk).ok().flatten().and_then(|it| it.identity());
        drop(disk);

        let mut settings = Settings::new("", folder, Vec::new());
        settings.load_initial().ok();
        let latest =
            latest_configuration(folder).unwrap_or_else(|| initial_configuration(&settings));
        let identity = stored.or_else(|| latest.identity());

        let initial_members = settings.initial_members().into();
        let view = MembershipView { current: latest.into(), initial_members, ..Default::default() };
        let others = view.addresses().into_iter().filter(|(member, _)| *member != owner.node);
        let peers = others.flat_map(|(_, addresses)| addresses).collect();
        Some(Self { cluster: owner.cluster, identity, peers })
    }

    fn encode(&self) -> Value {
        let identity = self.identity.map(ClusterIdentity::number);
        json!({ "cluster": self.cluster.0, "identity": identity, "peers": self.peers })
    }

    fn decode(record: &Value) -> Option<Self> {
        Some(Self {
            cluster: ClusterId(record["cluster"].as_u64()?),
            identity: record["identity"].as_u64().map(ClusterIdentity::new),
            peers: serde_json::from_value(record["peers"].clone()).ok()?,
        })
    }
}

fn latest_configuration(folder: &Path) -> Option<Configuration> {
    let opened = open_stopped(folder).ok()??;
    let logged = opened.recovered.entries.iter().rev().find_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some((**configuration).clone()),
        _ => None,
    });
    logged.or_else(|| opened.snapshots.configuration(opened.snapshot?).ok())
}

/// Returns whether a recovery has written `folder`, also one that found no data to replace.
pub(crate) fn is_recovered(folder: &Path) -> bool {
    folder.join(PREDECESSORS_FILE).exists()
}

/// Returns whether a peer has reported that the node in `folder` is removed.
pub(crate) fn is_removed(folder: &Path) -> bool {
    folder.join(VERDICT_FILE).exists()
}

pub(crate) fn record_removal(folder: &Path, by: NodeId) -> io::Result<()> {
    let text = format!("Member {by} has reported that this node is removed from its cluster.");
    if is_removed(folder) { Ok(()) } else { write_synced(folder, VERDICT_FILE, &text) }
}

/// Start scripts wait for these words of etcd.
pub(crate) fn log_removal(what: &str) {
    tracing::warn!(error = "the member has been permanently removed from the cluster", "{what}");
}

fn write_synced(folder: &Path, name: &str, line: &str) -> io::Result<()> {
    let mut file = File::create(folder.join(name))?;
    writeln!(file, "{line}")?;
    file.sync_all()?;
    File::open(folder)?.sync_all()
}
