//! Derives the leader of an election from watch events on its keys.

use std::collections::BTreeMap;

use althing_etcd_api::mvccpb::event::EventType;
use althing_etcd_api::mvccpb::{Event, KeyValue};

/// The candidates of an election, ordered by create revision. The first one is the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Candidates {
    /// The election's key prefix. Keys of resources with longer names share it.
    prefix: Vec<u8>,
    candidates: BTreeMap<i64, KeyValue>,
}

impl Candidates {
    /// Collects the candidates among `pairs` and ignores other keys.
    pub(crate) fn new(prefix: &[u8], pairs: impl IntoIterator<Item = KeyValue>) -> Self {
        let mut candidates = Self { prefix: prefix.to_vec(), candidates: BTreeMap::new() };
        pairs.into_iter().for_each(|pair| candidates.insert_if_candidate(pair));
        candidates
    }

    /// Inserts `pair` if it is a candidate's key: the prefix, then the key's lease ID in hex, then
    /// either nothing (etcd's clients) or `.election.` and more (Althing's library).
    fn insert_if_candidate(&mut self, pair: KeyValue) {
        let lease = format!("{:x}", pair.lease);
        let suffix = pair.key.strip_prefix(&self.prefix[..]);
        let rest = suffix.and_then(|suffix| suffix.strip_prefix(lease.as_bytes()));
        let is_candidate = |rest: &[u8]| rest.is_empty() || rest.starts_with(b".election.");
        if pair.lease != 0 && rest.is_some_and(is_candidate) {
            self.candidates.insert(pair.create_revision, pair);
        }
    }

    pub(crate) fn leader(&self) -> Option<&KeyValue> {
        self.candidates.values().next()
    }

    pub(crate) fn apply(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        match event.r#type() {
            EventType::Put => self.insert_if_candidate(pair.clone()),
            EventType::Delete => self.candidates.retain(|_, candidate| candidate.key != pair.key),
        }
    }

    /// Applies `events` in order. Returns the leader after each revision that changed the leader or
    /// its value.
    pub(crate) fn apply_and_list_leader_changes(
        &mut self,
        events: &[Event],
    ) -> Vec<Option<KeyValue>> {
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
        let mut changes = Vec::new();
        for same in events.chunk_by(|a, b| revision(a) == revision(b)) {
            let before = self.leader().cloned();
            same.iter().for_each(|event| self.apply(event));
            if self.leader() != before.as_ref() {
                changes.push(self.leader().cloned());
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str, created: i64, revision: i64) -> Event {
        let pair = KeyValue {
            key: key.into(),
            // The last digit of the key is the lease ID.
            lease: key.bytes().last().map_or(0, |digit| i64::from(digit - b'0')),
            value: value.into(),
            create_revision: created,
            mod_revision: revision,
            ..KeyValue::default()
        };
        Event { r#type: EventType::Put.into(), kv: Some(pair), prev_kv: None }
    }

    fn delete(key: &'static str, revision: i64) -> Event {
        Event { r#type: EventType::Delete.into(), ..put(key, "", 0, revision) }
    }

    fn leaders(candidates: &mut Candidates, events: &[Event]) -> Vec<String> {
        let name = |leader: Option<KeyValue>| {
            leader.map_or_else(|| "-".to_owned(), |l| String::from_utf8_lossy(&l.value).into())
        };
        candidates.apply_and_list_leader_changes(events).into_iter().map(name).collect()
    }

    #[test]
    fn the_oldest_candidate_leads_until_it_leaves() {
        let mut candidates = Candidates::new(b"e/", []);
        assert_eq!(
            leaders(&mut candidates, &[put("e/1", "a", 5, 5), put("e/2", "b", 6, 6)]),
            ["a"]
        );
        // A new value of the leader is reported. A new value of another candidate is not.
        assert_eq!(
            leaders(&mut candidates, &[put("e/2", "b2", 6, 7), put("e/1", "a2", 5, 8)]),
            ["a2"]
        );
        assert_eq!(leaders(&mut candidates, &[delete("e/1", 9)]), ["b2"]);
        assert_eq!(leaders(&mut candidates, &[delete("e/2", 10)]), ["-"]);
        assert_eq!(leaders(&mut candidates, &[put("e/1", "c", 11, 11)]), ["c"]);
    }

    #[test]
    fn other_keys_with_the_same_prefix_are_not_candidates() {
        let pairs = ["e/job/1", "e/2", "e/3"]
            .map(|key| put(key, key, 1, 1).kv.expect("the event has a key"));
        let [job, mut lock, without_lease] = pairs;
        lock.key = "e/2.lock.77".into();
        let candidates =
            Candidates::new(b"e/", [job, lock, KeyValue { lease: 0, ..without_lease }]);
        assert_eq!(candidates.leader(), None);
        let mut althing_key = put("e/4", "ann", 9, 9).kv.expect("the event has a key");
        althing_key.key = "e/4.election.77".into();
        assert!(Candidates::new(b"e/", [althing_key]).leader().is_some());
    }

    #[test]
    fn every_leader_is_reported_and_a_revision_is_atomic() {
        let mut candidates = Candidates::new(b"e/", []);
        let events = [
            put("e/1", "a", 5, 5),
            delete("e/1", 6),
            put("e/2", "b", 7, 7),
            // In one revision, the lease of b expires and c campaigns.
            delete("e/2", 8),
            put("e/3", "c", 8, 8),
        ];
        assert_eq!(leaders(&mut candidates, &events), ["a", "-", "b", "c"]);
    }
}
