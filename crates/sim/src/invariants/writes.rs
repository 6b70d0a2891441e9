//! Checks the writes that nodes issue and persist: log matching, membership changes and durability.

use althing_core::{Entry, LogId, NodeId, Op, Record};

use super::members::{MembershipHistory, is_write_quorum};
use super::shadow_log::{EntryDigest, ShadowLog, configuration_of};
use super::{Checker, CommittedEntry, Invariant, LogMatchingRecord};

impl Checker {
    /// Records a write that a node issued. Returns whether it overwrites entries.
    pub(crate) fn record_issued_write(&mut self, node: NodeId, op: Op, records: &[Record]) -> bool {
        let mut replaces = false;
        for record in records {
            if let Record::Append(entries) = record {
                replaces |= self.check_append(node, entries);
            }
            self.node_record_mut(node).written.apply_record(record);
        }
        self.node_record_mut(node).issued.push_back((op, records.to_vec()));
        replaces
    }

    fn check_append(&mut self, node: NodeId, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let tracked = self.node_record_mut(node);
        let overwrites = first.id.index <= tracked.written.last().index;
        let leads = tracked.leads;
        let mut previous = match tracked.written.at(first.id.index.previous()) {
            Some(digest) => digest.ballot,
            None => tracked.written.begin.ballot,
        };
        self.require(!(overwrites && leads.is_some()), Invariant::LeaderAppendOnly, || {
            format!("{node} overwrote {} as leader of {leads:?}", first.id)
        });
        self.check_new_configurations(node, entries);
        for entry in entries {
            let link = LogMatchingRecord { previous, hash: EntryDigest::of(entry).hash };
            previous = entry.id.ballot;
            let mut known = *self.entries.entry(entry.id).or_insert(link);
            if link.hash == EntryDigest::WITHHELD {
                known.hash = link.hash;
            }
            self.require(known == link, Invariant::LogMatching, || {
                format!(
                    "{node} has {} after an entry of {}, but another log has it after an entry \
                     of {}",
                    entry.id, link.previous, known.previous
                )
            });
        }
        overwrites
    }

    /// Checks each new configuration against its predecessor in the log where it first appears.
    fn check_new_configurations(&mut self, node: NodeId, entries: &[Entry]) {
        for entry in entries {
            let Some((index, configuration)) = configuration_of(entry) else { continue };
            if !self.members.record(entry.id, &configuration) {
                continue;
            }
            let earlier = entries.iter().take_while(|earlier| earlier.id.index < index);
            let before = match earlier.filter_map(configuration_of).last() {
                Some(before) => before,
                None => self.configuration_in_log(node, index),
            };
            if let Some(why) =
                MembershipHistory::unsafe_transition_reason(&before.1, &configuration)
            {
                let before = &before.1;
                let id = entry.id;
                let detail =
                    format!("{node} changed from {before} to {configuration} at {id}: {why}");
                self.report(Invariant::Membership, detail);
            }
            self.node_record_mut(node).changed.push((before.0, entry.id));
        }
    }

    /// Records that a node's writes up to `op` are durable.
    pub(crate) fn record_durable_writes(&mut self, node: NodeId, op: Op) {
        let guarantee = self.guarantee;
        let tracked = self.nodes.get_mut(&node).expect("every node is tracked");
        let committed = &self.committed;
        let mut lost = None;
        while let Some((_, records)) = tracked.issued.pop_front_if(|(issued, _)| *issued <= op) {
            for record in &records {
                if let Record::Append(entries) = record {
                    lost = lost
                        .or_else(|| first_overwritten_commit(committed, &tracked.durable, entries));
                }
                tracked.durable.apply_record(record);
                if let Record::Promise(promise) = record
                    && let Some(candidate) = promise.node
                {
                    self.members.record_vote(guarantee.epoch(*promise), node, candidate);
                }
            }
        }
        if let Some(id) = lost {
            self.require_still_on_quorum(node, id);
        }
        if self.is_strict && self.members.is_witness(node) {
            self.check_witness_log(node);
        }
    }

    /// Checks that a quorum still stores a committed entry that a node overwrote. The overwrite
    /// itself is legal: the node may follow a stale leader before it learns of the later one that
    /// committed the entry.
    fn require_still_on_quorum(&mut self, node: NodeId, id: LogId) {
        let stores = |node| self.nodes.get(&node).is_some_and(|tracked| tracked.stores_durably(id));
        let kept = is_write_quorum(self.members.committed_configuration(), stores);
        self.require(kept, Invariant::Durability, || {
            format!("{node} overwrote the committed entry {id}, and no quorum stores it")
        });
    }
}

/// Returns the first committed entry in `durable` that `entries` would overwrite.
fn first_overwritten_commit(
    committed: &[CommittedEntry],
    durable: &ShadowLog,
    entries: &[Entry],
) -> Option<LogId> {
    let first = entries.first()?.id.index;
    let from = usize::try_from(first.0 - 1).unwrap_or(usize::MAX);
    committed.get(from..)?.iter().map(|committed| committed.id).find(|id| {
        let kept = |entry: &Entry| entry.id == *id;
        durable.holds(*id) && !entries.iter().any(kept)
    })
}
