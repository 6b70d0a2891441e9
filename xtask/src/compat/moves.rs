//! Follows an item that has moved to another crate, and stays as a re-export.
//!
//! cargo-semver-checks would report it as missing. So the release's description is split: the moved
//! items are compared with their new crate, and the others with their own.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use serde_json::{Value, json};

use super::reexports::{Paths, read_json};

/// Returns the pairs of an old and a new description to compare. `folder` has today's crates.
pub(super) fn split(mut old: Value, new: Value, folder: &Path) -> Result<Vec<(Value, Value)>> {
    let released = Paths::of(&old)?;
    let mut by_crate: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (path, id) in Paths::of(&new)?.foreign {
        let summary = &new["paths"][id.to_string()];
        if let Some((export, home)) = released.own.get(&path).zip(summary["path"][0].as_str()) {
            by_crate.entry(home).or_default().push((path.replace("::", "_"), export, summary));
        }
    }
    let mut pairs = Vec::new();
    for (home, moved) in by_crate {
        let mut after = read_json(&folder.join(format!("{home}.json")))?;
        let mut before = old.clone();
        let find = |summary: &Value| {
            let is_same =
                |it: &Value| it["path"] == summary["path"] && it["kind"] == summary["kind"];
            after["paths"].as_object()?.iter().find(|it| is_same(it.1))?.0.parse().ok()
        };
        let found = Vec::from_iter(moved.iter().filter_map(|it| Some((&it.0, find(it.2)?))));
        export_only(&mut after, found);
        export_only(&mut before, moved.iter().map(|it| (&it.0, it.1.target.clone())).collect());
        pairs.push((before, after));
        for (_, export, _) in moved {
            items_of(&mut old, &export.module).retain(|it| *it != export.item);
        }
    }
    pairs.push((old, new));
    Ok(pairs)
}

/// Turns a description into that of a crate with just these exports.
fn export_only(description: &mut Value, exports: Vec<(&String, Value)>) {
    const FIRST_FREE_ID: u32 = 1 << 30;
    let root = description["root"].clone();
    description["index"][root.to_string()]["name"] = json!("moved");
    items_of(description, &root).clear();
    for (id, (name, target)) in (FIRST_FREE_ID..).zip(exports) {
        let mut item = description["index"][root.to_string()].clone();
        item["id"] = json!(id);
        item["name"] = Value::Null;
        item["inner"] =
            json!({ "use": { "source": name, "name": name, "id": target, "is_glob": false } });
        description["index"][id.to_string()] = item;
        items_of(description, &root).push(json!(id));
    }
}

fn items_of<'a>(description: &'a mut Value, module: &Value) -> &'a mut Vec<Value> {
    let items = &mut description["index"][module.to_string()]["inner"]["module"]["items"];
    items.as_array_mut().expect("a module has items")
}

#[test]
fn a_moved_item_is_compared_with_its_new_definition() -> Result<()> {
    let module = |name: &str, items: &[u32]| {
        let inner = json!({ "module": { "items": items } });
        json!({ "id": 0, "name": name, "visibility": "public", "inner": inner })
    };
    let item = |id: u32, name: &str| {
        json!({
            "id": id, "crate_id": 0, "name": name, "visibility": "public",
        })
    };
    let alias = json!({
        "id": 1, "visibility": "public",
        "inner": { "use": { "name": "Moved", "id": 9, "is_glob": false } },
    });
    let summary = json!({ "path": ["home", "Moved"], "kind": "struct" });
    let outer = |first: Value| {
        let index = json!({ "0": module("outer", &[1, 2]), "1": first, "2": item(2, "Stays") });
        json!({ "root": 0, "index": index, "paths": { "9": summary } })
    };
    let index = json!({ "0": module("home", &[5, 6]), "5": item(5, "Moved"), "6": item(6, "New") });
    let home = json!({ "root": 0, "index": index, "paths": { "5": summary } });
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("home.json"), home.to_string())?;

    let mut compared = Vec::new();
    for (before, after) in split(outer(item(1, "Moved")), outer(alias), folder.path())? {
        for side in [before, after] {
            let own = Paths::of(&side)?.own;
            compared.extend(own.iter().map(|(name, it)| format!("{name} {}", it.target)));
        }
    }
    assert_eq!(compared, ["Moved 1", "Moved 5", "Stays 2", "Stays 2"]);
    Ok(())
}
