//! Computes the nodes and weights before and after `--add`, `--remove` and `--reweight`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use althing_ring::NodeName;
use althing_ring::formats::Server;

use super::super::nodes::parse;
use crate::failure::Failure;
use crate::input;

/// A change to a ring: the existing nodes in order, followed by the added ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    planned: Vec<PlannedNode>,
}

/// A node with its weight before and after the change. `None` means that it is not in the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedNode {
    pub(super) name: String,
    pub(super) before: Option<u32>,
    pub(super) after: Option<u32>,
}

/// A ring node ID that also carries the node's index in the plan, for counting keys. Hashing and
/// comparison use only the name, so the ring equals one built from plain names.
#[derive(Clone, Debug)]
pub(super) struct IndexedName {
    name: String,
    pub(super) number: usize,
}

impl Change {
    /// Parses the three change lists. Each node may appear in only one of them.
    pub(super) fn new(
        nodes: Vec<Server>,
        add: Option<&str>,
        remove: Option<&str>,
        reweight: Option<&str>,
    ) -> Result<Self, Failure> {
        let mut change = Self { planned: Vec::new() };
        let mut positions = BTreeMap::new();
        for node in nodes {
            let weight = Some(node.weight());
            change.push(&mut positions, &node, weight, weight, "--nodes")?;
        }
        let mut changed = vec![false; change.planned.len()];
        for name in split_optional_list(remove) {
            let position = find_and_mark_changed(&positions, &mut changed, name, "--remove")?;
            change.planned[position].after = None;
        }
        for text in split_optional_list(reweight) {
            let node = parse(text, "--reweight")?;
            if !text.contains('=') {
                let message = format!("`{text}` in --reweight has no weight");
                return Err(Failure::usage(message).hint("write NAME=WEIGHT, separated by commas"));
            }
            let position =
                find_and_mark_changed(&positions, &mut changed, node.label(), "--reweight")?;
            change.planned[position].after = Some(node.weight());
        }
        for text in split_optional_list(add) {
            let node = parse(text, "--add")?;
            change.push(&mut positions, &node, None, Some(node.weight()), "--add")?;
        }
        change.check_positive_weight()?;
        Ok(change)
    }

    fn push(
        &mut self,
        positions: &mut BTreeMap<String, usize>,
        node: &Server,
        before: Option<u32>,
        after: Option<u32>,
        option: &str,
    ) -> Result<(), Failure> {
        let name = node.label().to_owned();
        if positions.insert(name.clone(), self.planned.len()).is_some() {
            let message = format!("duplicate node `{name}` in {option}");
            return Err(Failure::usage(message));
        }
        self.planned.push(PlannedNode { name, before, after });
        Ok(())
    }

    /// Checks that some node has a positive weight both before and after the change.
    fn check_positive_weight(&self) -> Result<(), Failure> {
        let has_weight = |weight: Option<u32>| weight.is_some_and(|weight| weight > 0);
        for (side, is_owned) in [
            ("before the change", self.planned.iter().any(|planned| has_weight(planned.before))),
            ("after the change", self.planned.iter().any(|planned| has_weight(planned.after))),
        ] {
            if !is_owned {
                return Err(Failure::usage(format!("no node has a weight above 0 {side}")));
            }
        }
        Ok(())
    }

    /// Returns the existing nodes, followed by the added ones.
    pub(super) fn planned_nodes(&self) -> &[PlannedNode] {
        &self.planned
    }

    /// Returns each node with its ring ID.
    pub(super) fn nodes_with_ids(&self) -> impl Iterator<Item = (IndexedName, &PlannedNode)> {
        let numbered = |(number, planned): (usize, &PlannedNode)| IndexedName {
            name: planned.name.clone(),
            number,
        };
        self.planned.iter().enumerate().map(move |entry| (numbered(entry), entry.1))
    }
}

fn split_optional_list(option: Option<&str>) -> impl Iterator<Item = &str> {
    option.into_iter().flat_map(input::split_list)
}

fn find_and_mark_changed(
    positions: &BTreeMap<String, usize>,
    changed: &mut [bool],
    name: &str,
    option: &str,
) -> Result<usize, Failure> {
    let Some(&position) = positions.get(name) else {
        let message = format!("unknown node `{name}` in {option}");
        return Err(Failure::usage(message)
            .hint("use the name before the @, or the address if the node has no name"));
    };
    if std::mem::replace(&mut changed[position], true) {
        return Err(Failure::usage(format!("the node `{name}` is changed twice")));
    }
    Ok(position)
}

impl NodeName for IndexedName {
    fn write_name(&self, bytes: &mut Vec<u8>) {
        self.name.write_name(bytes);
    }
}

impl PartialEq for IndexedName {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for IndexedName {}

impl PartialOrd for IndexedName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for IndexedName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name.cmp(&other.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(
        nodes: &str,
        add: Option<&str>,
        remove: Option<&str>,
        reweight: Option<&str>,
    ) -> Result<Vec<PlannedNode>, String> {
        let nodes = nodes.split(',').map(|node| node.parse().expect("a node")).collect();
        let change = Change::new(nodes, add, remove, reweight);
        change.map(|change| change.planned).map_err(|failure| failure.message)
    }

    #[test]
    fn each_list_changes_its_nodes() {
        let planned = change("a=1,x@h:1=2,c=3,d=4", Some("e=5,f"), Some("x"), Some("c=0,d=9"));
        let expected = [
            ("a", Some(1), Some(1)),
            ("x", Some(2), None),
            ("c", Some(3), Some(0)),
            ("d", Some(4), Some(9)),
            ("e", None, Some(5)),
            ("f", None, Some(1)),
        ];
        let planned_of = |(name, before, after): (&str, _, _)| PlannedNode {
            name: name.to_owned(),
            before,
            after,
        };
        let expected = expected.map(planned_of);
        assert_eq!(planned.expect("a change"), expected);
    }

    #[test]
    fn contradictory_changes_are_rejected() {
        for (nodes, add, remove, reweight, wrong) in [
            ("a,a", None, None, None, "duplicate node `a` in --nodes"),
            ("a,b", Some("b"), None, None, "duplicate node `b` in --add"),
            ("a,b", Some("c,c"), None, None, "duplicate node `c` in --add"),
            ("a,b", None, Some("c"), None, "unknown node `c` in --remove"),
            ("a,b", None, Some("a,a"), None, "`a` is changed twice"),
            ("a,b", None, Some("a"), Some("a=2"), "`a` is changed twice"),
            ("a,b", None, None, Some("c=2"), "unknown node `c` in --reweight"),
            ("a,b", None, None, Some("a"), "`a` in --reweight has no weight"),
            ("a,b", None, None, Some("a=x"), "invalid node `a=x` in --reweight"),
            ("a", None, Some("a"), None, "no node has a weight above 0 after the change"),
            ("a=0", Some("b"), None, None, "no node has a weight above 0 before the change"),
        ] {
            let message = change(nodes, add, remove, reweight).expect_err(wrong);
            assert!(message.contains(wrong), "{message}");
        }
    }
}
