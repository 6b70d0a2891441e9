//! Checks that dependencies between workspace crates follow the layers in [`LAYER_ORDER`]. Normal,
//! build and dev dependencies all count, except [`FOR_TESTS_OF_SUBJECTS`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::command::metadata;

/// Rows of `(lower, upper)`. Each upper crate may depend on each lower crate, and transitively on
/// their lower crates. A row allows no dependency between crates on the same side.
const LAYER_ORDER: &[(&[&str], &[&str])] = &[
    (
        &["althing-core"],
        &[
            "althing-ring",
            "althing-consensus",
            "althing-atomic-commit",
            "althing-keyspace",
            "althing-storage",
            "althing-swarm",
            "althing-gossip",
        ],
    ),
    (
        &[
            "althing-ring",
            "althing-consensus",
            "althing-atomic-commit",
            "althing-keyspace",
            "althing-storage",
            "althing-swarm",
            "althing-gossip",
        ],
        &["althing-sim", "althing-node"],
    ),
    (&["althing-os"], &["althing-storage", "althing-engine-api", "althing-testbed"]),
    (&["althing-text"], &["althing-engine-api", "althing-replication"]),
    (&["althing-core"], &["althing-state-machine"]),
    (&["althing-state-machine", "althing-testbed"], &["althing-sim", "althing-replication"]),
    (&["althing-consensus", "althing-storage", "althing-tls"], &["althing-replication"]),
    (&["althing-replication"], &["althing-node"]),
    (&["althing-macros"], &["althing-brokers", "althing-etcd-client", "althing-node"]),
    (&["althing-spawn"], &["althing-engine-api", "althing-process", "althing-replication"]),
    (&["althing-os"], &["althing-process"]),
    (&["althing-process"], &["althing-conformance", "althing-python"]),
    (&["althing-testbed"], &["althing-ring", "althing-sim"]),
    (&["althing-sim"], &["althing-lab", "althing-conformance"]),
    (&["althing-etcd-api", "althing-tls"], &["althing-node", "althing-etcd-client"]),
    (&["althing-etcd-api", "althing-keyspace"], &["althing-etcd-file"]),
    (&["althing-etcd-file"], &["althing-node"]),
    (&["althing-node", "althing-engine-api"], &["althing-embedded"]),
    (&["althing-engine-api", "althing-macros"], &["althing-engines-memory"]),
    (
        &["althing-engine-api", "althing-macros", "althing-spawn", "althing-tls"],
        &["althing-brokers", "althing-engines-etcd", "althing-engines-sql"],
    ),
    (&["althing-etcd-client"], &["althing-engines-etcd"]),
    (
        &[
            "althing-brokers",
            "althing-embedded",
            "althing-engines-etcd",
            "althing-engines-memory",
            "althing-engines-sql",
        ],
        &["althing-engines"],
    ),
    (&["async-io", "async-net"], &["althing-engines"]),
    // The subjects of the library.
    (&["althing-engine-api", "althing-macros", "althing-spawn"], &["althing-client"]),
    (&["althing-client", "althing-ring"], &["althing-work"]),
    (&["althing-client", "althing-swarm", "althing-tls"], &["althing-share"]),
    (&["althing-atomic-commit", "althing-storage", "althing-work"], &["althing-transaction"]),
    (&["althing-engines-etcd", "althing-engines-sql"], &["althing-transaction"]),
    (&["althing-engines-memory", "althing-transaction"], &["althing-tasks"]),
    (&["althing-engines", "althing-share", "althing-tasks"], &["althing"]),
    (&["althing-process", "althing-share", "althing-work"], &["althing-command-jobs"]),
    (&["althing"], &["althing-monitor", "althing-world"]),
    (&["althing-monitor"], &["althing-cli", "althing-python"]),
    (&["althing", "althing-command-jobs"], &["althing-console", "althing-python"]),
    (&["althing-node", "althing-console", "althing-sim"], &["althing-cli"]),
    (&["althing", "althing-ring"], &["althing-python"]),
    (&["althing", "althing-ring", "althing-testbed"], &["althing-conformance"]),
    // The command's tests and examples use the conformance crate's servers.
    (&["althing-conformance"], &["althing-cli"]),
];

/// The tests and examples of a subject may use these too.
const FOR_TESTS_OF_SUBJECTS: &[&str] = &["althing", "althing-engines-memory"];
const SUBJECTS: &[&str] =
    &["althing-client", "althing-share", "althing-tasks", "althing-transaction", "althing-work"];

/// Tool crates. They may depend on any other crate, and no crate may depend on them.
const TOOL_CRATES: &[&str] = &[
    "althing-bench",
    "althing-fuzz",
    "althing-instructions",
    "xtask",
    "xtask-features",
    "xtask-protobuf",
];

/// Prints the dependencies that violate the layering. Returns whether there are none.
pub(crate) fn check(root: &Path) -> Result<bool> {
    let dependency_graph = dependency_graph(&metadata(root)?)?;
    let violations = violations(&dependency_graph);
    for violation in &violations {
        println!("{violation}");
    }
    Ok(violations.is_empty())
}

/// Maps each workspace member to the members that it depends on.
fn dependency_graph(metadata: &Value) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let packages = metadata["packages"].as_array().context("cargo metadata: no packages")?;
    let name = |value: &Value| value["name"].as_str().map(str::to_owned);
    let members: BTreeSet<String> = packages.iter().filter_map(name).collect();
    let mut dependency_graph = BTreeMap::new();
    for package in packages {
        let dependencies = package["dependencies"].as_array().context("no dependencies")?;
        let is_subject = SUBJECTS.iter().any(|subject| package["name"] == *subject);
        let is_exempt = |dependency: &Value| {
            let is_for_tests = FOR_TESTS_OF_SUBJECTS.iter().any(|name| dependency["name"] == *name);
            is_subject && is_for_tests && dependency["kind"] == "dev"
        };

        let counted = dependencies.iter().filter(|dependency| !is_exempt(dependency));
        let inside = counted.filter_map(name).filter(|name| members.contains(name));
        dependency_graph
            .insert(name(package).context("a package without a name")?, inside.collect());
    }
    Ok(dependency_graph)
}

fn violations(dependency_graph: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let mut violations = Vec::new();
    for (from, targets) in dependency_graph {
        if !is_in_a_layer(from) {
            violations
                .push(format!("{from}: is in no layer; add it to LAYER_ORDER in {}", file!()));
            continue;
        }
        for to in targets {
            // A crate may be its own dev-dependency, to enable its features in tests.
            if to == from
                || TOOL_CRATES.contains(&from.as_str()) && !TOOL_CRATES.contains(&to.as_str())
            {
                continue;
            }
            if !allowed_dependencies(from).contains(to.as_str()) {
                let may = Vec::from_iter(allowed_dependencies(from)).join(", ");
                let may = if may.is_empty() { "no workspace crate" } else { &may };
                violations
                    .push(format!("{from} -> {to}: layering violation; {from} may use {may}"));
            }
        }
    }
    violations
}

fn is_in_a_layer(name: &str) -> bool {
    TOOL_CRATES.contains(&name)
        || LAYER_ORDER.iter().any(|(lower, upper)| lower.contains(&name) || upper.contains(&name))
}

/// Returns every crate that `name` may depend on, directly or transitively.
fn allowed_dependencies(name: &str) -> BTreeSet<&'static str> {
    let mut found = BTreeSet::new();
    for (lower, upper) in LAYER_ORDER {
        if upper.contains(&name) {
            for crate_below in *lower {
                found.insert(*crate_below);
                found.extend(allowed_dependencies(crate_below));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(from: &str, to: &str) -> Vec<String> {
        violations(&BTreeMap::from([(from.to_owned(), BTreeSet::from([to.to_owned()]))]))
    }

    #[test]
    fn dependencies_on_lower_layers_pass() {
        for (from, to) in [
            ("althing-consensus", "althing-core"),
            ("althing-sim", "althing-storage"),
            ("althing-node", "althing-core"),
            ("althing-node", "althing-etcd-api"),
            ("althing-cli", "althing-etcd-api"),
            ("althing-cli", "althing-consensus"),
            ("althing-bench", "althing-etcd-api"),
            ("althing-keyspace", "althing-keyspace"),
        ] {
            assert_eq!(judge(from, to), Vec::<String>::new(), "{from} -> {to}");
        }
    }

    #[test]
    fn upward_sideways_and_tool_dependencies_fail() {
        for (from, to) in [
            ("althing-core", "althing-consensus"),
            ("althing-consensus", "althing-storage"),
            ("althing-storage", "althing-consensus"),
            ("althing-sim", "althing-node"),
            ("althing-node", "althing-sim"),
            ("althing-replication", "althing-keyspace"),
            ("althing-replication", "althing-etcd-api"),
            ("althing-sim", "althing-etcd-api"),
            ("althing-etcd-api", "althing-core"),
            ("althing-node", "althing-cli"),
            ("althing-tasks", "althing-node"),
            ("althing-transaction", "althing-brokers"),
            ("althing-work", "althing-engines-sql"),
            ("althing-cli", "althing-bench"),
            ("althing-bench", "xtask"),
        ] {
            let found = judge(from, to);
            assert_eq!(found.len(), 1, "{from} -> {to}");
            assert!(found[0].starts_with(&format!("{from} -> {to}: ")), "{found:?}");
        }
    }

    #[test]
    fn a_crate_in_no_layer_is_reported() {
        let found = judge("althing-extra", "althing-core");
        assert!(found[0].starts_with("althing-extra: is in no layer"), "{found:?}");
    }

    #[test]
    fn dev_and_build_dependencies_count_and_external_ones_do_not() {
        let metadata = serde_json::json!({"packages": [
            {"name": "althing-core", "dependencies": [
                {"name": "serde", "kind": null},
                {"name": "althing-sim", "kind": "dev"},
                {"name": "althing-node", "kind": "build"}]},
            {"name": "althing-sim", "dependencies": []},
            {"name": "althing-node", "dependencies": []},
        ]});
        let dependency_graph = dependency_graph(&metadata).expect("well formed");
        assert_eq!(violations(&dependency_graph).len(), 2);
    }
}
