//! Derives the leader of an election from watch events on its keys.

use std::collections::BTreeMap;

use althing_etcd_api::mvccpb::event::EventType;
use althing_etcd_api::mvccpb::{Event, KeyValue};

/// The candidates of an election, ordered by create revision. The first one is the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Roll {
    /// The election's key prefix. Keys of resources with longer names share it.
    prefix: Vec<u8>,
    candidates: BTreeMap<i64, KeyValue>,
}

impl Roll {
    /// Collects the candidates among `pairs` and ignores other keys.
    pub(crate) fn new(prefix: &[u8], pairs: impl IntoIterator<Item = KeyValue>) -> Self {
        let mut roll = Self { prefix: prefix.to_vec(), candidates: BTreeMap::new() };
        pairs.into_iter().for_each(|pair| roll.enter(pair));
        roll
    }

    /// Inserts `pair` if it is a candidate's key: the prefix, then the key's lease ID in hex, then
    /// either nothing (etcd's clients) or `.election.` and more (Althing's library).
    fn enter(&mut self, pair: KeyValue) {
        let lease = format!("{:x}", pair.lease);
        let place = pair.key.strip_prefix(&self.prefix[..]);
        let rest = place.and_then(|place| place.strip_prefix(lease.as_bytes()));
        let stands = |rest: &[u8]| rest.is_empty() || rest.starts_with(b".election.");
        if pair.lease != 0 && rest.is_some_and(stands) {
            self.candidates.insert(pair.create_revision, pair);
        }
    }

    pub(crate) fn leader(&self) -> Option<&KeyValue> {
        self.candidates.values().next()
    }

    pub(crate) fn apply(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        match event.r#type() {
            EventType::Put => self.enter(pair.clone()),
            EventType::Delete => self.candidates.retain(|_, candidate| candidate.key != pair.key),
        }
    }

    /// Applies `events` in order. Returns the leader after each revision that changed the leader or
    /// its value.
    pub(crate) fn changes(&mut self, events: &[Event]) -> Vec<Option<KeyValue>> {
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

    fn told(roll: &mut Roll, events: &[Event]) -> Vec<String> {
        let name = |leader: Option<KeyValue>| {
            leader.map_or_else(|| "-".to_owned(), |l| String::from_utf8_lossy(&l.value).into())
        };
        roll.changes(events).into_iter().map(name).collect()
    }

    #[test]
    fn who_came_first_leads_until_it_leaves() {
        let mut roll = Roll::new(b"e/", []);
        assert_eq!(told(&mut roll, &[put("e/1", "a", 5, 5), put("e/2", "b", 6, 6)]), ["a"]);
        // A new value of the leader is reported. A new value of another candidate is not.
        assert_eq!(told(&mut roll, &[put("e/2", "b2", 6, 7), put("e/1", "a2", 5, 8)]), ["a2"]);
        assert_eq!(told(&mut roll, &[delete("e/1", 9)]), ["b2"]);
        assert_eq!(told(&mut roll, &[delete("e/2", 10)]), ["-"]);
        assert_eq!(told(&mut roll, &[put("e/1", "c", 11, 11)]), ["c"]);
    }

    #[test]
    fn what_only_begins_alike_does_not_stand() {
        let pairs = ["e/job/1", "e/2", "e/3"]
            .map(|key| put(key, key, 1, 1).kv.expect("the event has a key"));
        let [job, mut lock, untied] = pairs;
        lock.key = "e/2.lock.77".into();
        let roll = Roll::new(b"e/", [job, lock, KeyValue { lease: 0, ..untied }]);
        assert_eq!(roll.leader(), None);
        let mut ours = put("e/4", "ann", 9, 9).kv.expect("the event has a key");
        ours.key = "e/4.election.77".into();
        assert!(Roll::new(b"e/", [ours]).leader().is_some());
    }

    #[test]
    fn nobody_is_skipped_and_one_revision_is_one_step() {
        let mut roll = Roll::new(b"e/", []);
        let events = [
            put("e/1", "a", 5, 5),
            delete("e/1", 6),
            put("e/2", "b", 7, 7),
            // In one revision, the lease of b expires and c campaigns.
            delete("e/2", 8),
            put("e/3", "c", 8, 8),
        ];
        assert_eq!(told(&mut roll, &events), ["a", "-", "b", "c"]);
    }
}
