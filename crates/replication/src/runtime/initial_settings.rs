//! Records in the data folder the settings that define a node's identity.
//!
//! The IDs derive from these settings, and the log does not contain the initial cluster. With the
//! record, a caller can start a node without knowing how it was created.

use std::fs::{self};
use std::io::{self};
use std::num::NonZero;
use std::path::Path;

use serde_json::{Value, json};

use crate::runtime::names::Names;
use crate::runtime::settings::{MemberAddress, Settings};

pub const FILE: &str = "initial-settings.json";

/// Whether `folder` is the data folder of a node. The check neither creates nor locks it.
pub fn has_data(folder: &Path) -> bool {
    // The store creates this file for a new node, and a restore moves it into place last.
    folder.join("identity").exists()
}

impl Settings {
    /// Takes over the recorded settings. Returns `false` if the folder has none.
    pub fn load_initial(&mut self) -> io::Result<bool> {
        let path = self.data.join(FILE);
        if !has_data(&self.data) || !path.exists() {
            return Ok(false);
        }

        let record = serde_json::from_slice(&fs::read(path)?).ok();
        let loaded = record.and_then(|record| self.with_recorded_settings(&record));
        *self = loaded.ok_or_else(|| io::Error::other(format!("{FILE} is damaged")))?;
        Ok(true)
    }

    /// Writes the record atomically, unless it is up to date. The caller holds the folder's lock.
    pub fn save_initial(&self) -> io::Result<()> {
        let members =
            self.members.iter().map(|member| json!({ "name": member.name, "peer": member.peer }));
        let mut record = json!({
            "name": self.name,
            "members": members.collect::<Vec<_>>(),
            "join": self.join,
            "cluster_token": self.cluster_token,
            "consensus": self.consensus.to_string(),
            "write_quorum": self.write_quorum.map_or(0, NonZero::get),
        });

        if self.names != Names::default() {
            record["machine"] = json!(self.names.machine);
            record["cluster"] = json!(self.names.cluster);
        }

        let path = self.data.join(FILE);
        let text = format!("{record}\n");
        if fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
            return Ok(());
        }
        althing_os::files::replace(&path, text.as_bytes(), 0o666)
    }

    /// A folder takes new names only once its log and its peers have accepted the program.
    pub(crate) fn with_recorded_names(&self) -> Self {
        let mut recorded = self.clone();
        // Without a readable record, the names stay those of `self`.
        let _ = recorded.load_initial();
        Self { names: recorded.names, ..self.clone() }
    }

    fn with_recorded_settings(&self, record: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let member = |member: &Value| {
            Some(MemberAddress { name: text(&member["name"])?, peer: text(&member["peer"])? })
        };
        Some(Self {
            name: text(&record["name"])?,
            members: record["members"].as_array()?.iter().map(member).collect::<Option<_>>()?,
            join: record["join"].as_array()?.iter().map(text).collect::<Option<_>>()?,
            cluster_token: text(&record["cluster_token"])?,
            names: Names {
                machine: text(&record["machine"]).unwrap_or_default(),
                cluster: text(&record["cluster"]).unwrap_or_default(),
            },
            consensus: record["consensus"].as_str()?.parse().ok()?,
            write_quorum: NonZero::new(record["write_quorum"].as_u64()?.try_into().ok()?),
            ..self.clone()
        })
    }
}
