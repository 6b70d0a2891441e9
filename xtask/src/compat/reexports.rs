//! Finds what a crate re-exports from other crates, such as `althing::Error`.
//!
//! cargo-semver-checks reads one crate at a time, and does not notice when such a path is gone.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::rustdoc::elements;

/// The public paths of a crate, without its name.
#[derive(Default)]
pub(super) struct Paths {
    pub(super) own: BTreeMap<String, Export>,
    /// Each with the ID of its target.
    pub(super) foreign: BTreeMap<String, Value>,
}

/// The IDs of a module, of its item, and of what that item defines or re-exports.
pub(super) struct Export {
    pub(super) module: Value,
    pub(super) item: Value,
    pub(super) target: Value,
}

pub(super) fn read_json(file: &Path) -> Result<Value> {
    let json = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(serde_json::from_slice(&json)?)
}

impl Paths {
    /// Reads rustdoc's JSON.
    pub(super) fn of(description: &Value) -> Result<Self> {
        let mut paths = Self::default();
        paths.add_module(&description["index"], &description["root"], "", &[]);
        let is_empty = paths.own.is_empty() && paths.foreign.is_empty();
        ensure!(!is_empty, "a crate shows no public item; check rustdoc's format");
        Ok(paths)
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.own.contains_key(path) || self.foreign.contains_key(path)
    }

    fn add_module(&mut self, index: &Value, module: &Value, prefix: &str, parents: &[&Value]) {
        // A module can re-export its parent.
        if parents.contains(&module) {
            return;
        }
        let parents = &[parents, &[module]].concat();
        let ids = elements(&index[module.to_string()]["inner"]["module"]["items"]);
        let items = ids.map(|id| &index[id.to_string()]);
        for item in items.filter(|item| item["visibility"] == "public") {
            let entry = item["inner"].get("use").unwrap_or(item);
            let id = &entry["id"];
            let name = entry["name"].as_str().unwrap_or_default();
            let is_glob = entry["is_glob"] == true;
            if index[id.to_string()]["crate_id"] != 0 {
                let name = if is_glob { &format!("* (from {name})") } else { name };
                self.foreign.insert(format!("{prefix}{name}"), id.clone());
            } else if is_glob {
                self.add_module(index, id, prefix, parents);
            } else {
                let export =
                    Export { module: module.clone(), item: item["id"].clone(), target: id.clone() };
                self.own.insert(format!("{prefix}{name}"), export);
                self.add_module(index, id, &format!("{prefix}{name}::"), parents);
            }
        }
    }
}
