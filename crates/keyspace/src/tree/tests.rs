//! Compares the tree with a `BTreeMap` of version lists, at sizes that need three levels.

use std::collections::BTreeMap;

use althing_core::Random;

use super::*;

type Model = BTreeMap<Key, Vec<Version>>;

const KEYS: u64 = 3000;

fn key(number: u64) -> Key {
    // Every seventh key is too long to be inline.
    let suffix = if number.is_multiple_of(7) { "x".repeat(40) } else { String::new() };
    format!("{number:05}{suffix}").as_str().into()
}

fn put(tree: &mut KeyTree, model: &mut Model, key: Key, revision: i64) {
    let version = Version { value: Some("v".into()), ..Version::tombstone(revision, 0) };
    model.entry(key.clone()).or_default().push(version.clone());
    tree.edit(&key, |found| match found {
        Some((_, history)) => {
            history.push(version);
            Edit::Keep
        }
        None => Edit::Insert(History::new(version)),
    });
}

fn delete(tree: &mut KeyTree, model: &mut Model, (start, end): (Key, Key), revision: i64) {
    let mut reported = Vec::new();
    let mut expected = Vec::new();
    let span = Span::new(&start, &end).expect("the range is not empty");
    tree.delete(span, (revision, 5), &mut |keys| {
        reported.extend(keys.iter().map(|(key, _, sub)| (key.clone(), sub)));
    });
    let live = model.range_mut(start..end).filter(|(_, versions)| exists_at(versions, revision));
    for (sub, (key, versions)) in (5..).zip(live) {
        versions.push(Version::tombstone(revision, sub));
        expected.push((key.clone(), sub));
    }
    assert_eq!(reported, expected);
}

fn exists_at(versions: &[Version], revision: i64) -> bool {
    versions.iter().rfind(|it| it.mod_revision <= revision).is_some_and(|it| !it.is_tombstone())
}

/// Checks sizes and summaries, and returns the depth.
fn check_structure(subtree: &Subtree, is_root: bool) -> usize {
    let exact = subtree.node.summarize();
    assert_eq!((subtree.summary.stored, subtree.summary.live), (exact.stored, exact.live));
    assert!(subtree.summary.revision >= exact.revision);
    assert!(subtree.node.len() <= NODE_SIZE_MAX);
    assert!(is_root || subtree.node.len() >= NODE_SIZE_MIN);
    let Node::Branch(children) = &subtree.node else { return 1 };
    let depths: Vec<usize> = children.iter().map(|child| check_structure(child, false)).collect();
    assert!(depths.iter().all(|depth| *depth == depths[0]));
    depths[0] + 1
}

fn check_contents(tree: &KeyTree, model: &Model, (start, end): (Key, Key), revision: i64) {
    let versions =
        |it: StoredKey<'_>| it.surviving_compaction(0).map(|it| it.into_owned()).collect();
    assert_eq!(tree.iter().map(|it| (it.key().clone(), versions(it))).collect::<Model>(), *model);
    let span = Span::new(&start, &end).expect("the range is not empty");
    let expected = || model.range(start.clone()..end.clone());
    let scan = |direction| tree.scan(span, direction, |_| true).map(StoredKey::key);
    assert!(scan(Direction::Ascending).eq(expected().map(|(key, _)| key)));
    assert!(scan(Direction::Descending).eq(expected().rev().map(|(key, _)| key)));
    assert_eq!(tree.count_stored(span), expected().count());
    let count_at = |revision| expected().filter(|(_, it)| exists_at(it, revision)).count();
    assert_eq!(tree.count_at(span, revision), count_at(revision));
    assert_eq!(tree.live(span).count(), count_at(i64::MAX));
    for (key, versions) in expected() {
        let last = versions.last().expect("every key has a version");
        let stored = tree.get(key).expect("the key is stored");
        assert_eq!(stored.written_at(last.revision_and_sub()).as_deref(), Some(last));
        assert_eq!(stored.last_revision(), last.mod_revision);
    }
}

#[test]
fn the_tree_and_its_clones_match_a_map_while_it_grows_and_shrinks() {
    let mut random = Random::new(1);
    let mut tree = KeyTree::default();
    let mut model = Model::new();
    let mut earlier = (tree.clone(), model.clone());
    let mut depth_max = 0;
    for revision in 1..=40_000 {
        let number = random.next_u64() % KEYS;
        let draw = random.next_u64();
        let range = || (key(number), key(number + 1 + (draw >> 32) % 400));
        let is_growing = revision < 15_000;
        if draw.is_multiple_of(200) {
            delete(&mut tree, &mut model, range(), revision);
        } else if is_growing {
            put(&mut tree, &mut model, key(number), revision);
        } else if model.remove(&key(number)).is_some() {
            tree.edit(&key(number), |_| Edit::Remove);
        }
        if revision % 250 == 0 {
            depth_max = depth_max.max(check_structure(&tree.root, true));
            check_contents(&tree, &model, range(), revision - (draw % 300).cast_signed());
            check_contents(&earlier.0, &earlier.1, range(), revision);
            earlier = (tree.clone(), model.clone());
        }
    }
    assert_eq!((depth_max, check_structure(&tree.root, true)), (3, 1));
}
