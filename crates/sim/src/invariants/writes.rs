//! Checks the writes that nodes issue and persist: log matching, membership changes and durability.

use althing_core::{Entry, LogId, NodeId, Op, Record};

use super::members::{Members, commit};
use super::memory::{Memory, Noted, configuration_of};
use super::{Checker, Committed, Invariant, Linked};

impl Checker {
    /// Records a write that a node issued. Returns whether it overwrites entries.
    pub(crate) fn issued(&mut self, node: NodeId, op: Op, records: &[Record]) -> bool {
        let mut replaces = false;
        for record in records {
            if let Record::Append(entries) = record {
                replaces |= self.appended(node, entries);
            }
            self.account(node).written.take(record);
        }
        self.account(node).issued.push_back((op, records.to_vec()));
        replaces
    }

    fn appended(&mut self, node: NodeId, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let account = self.account(node);
        let overwrites = first.id.index <= account.written.last().index;
        let leads = account.leads;
        let mut previous = match account.written.at(first.id.index.previous()) {
            Some(noted) => noted.ballot,
            None => account.written.begin.ballot,
        };
        self.require(!(overwrites && leads.is_some()), Invariant::LeaderAppendOnly, || {
            format!("{node} overwrote {} as leader of {leads:?}", first.id)
        });
        self.changed(node, entries);
        for entry in entries {
            let linked = Linked { previous, hash: Noted::of(entry).hash };
            previous = entry.id.ballot;
            let mut known = *self.entries.entry(entry.id).or_insert(linked);
            if linked.hash == Noted::WITHHELD {
                known.hash = linked.hash;
            }
            self.require(known == linked, Invariant::LogMatching, || {
                format!(
                    "{node} has {} after an entry of {}, but another log has it after an entry \
                     of {}",
                    entry.id, linked.previous, known.previous
                )
            });
        }
        overwrites
    }

    /// Checks each new configuration against its predecessor in the log where it first appears.
    fn changed(&mut self, node: NodeId, entries: &[Entry]) {
        for entry in entries {
            let Some((index, configuration)) = configuration_of(entry) else { continue };
            if !self.members.take(entry.id, &configuration) {
                continue;
            }
            let earlier = entries.iter().take_while(|earlier| earlier.id.index < index);
            let before = match earlier.filter_map(configuration_of).last() {
                Some(before) => before,
                None => self.in_force(node, index),
            };
            if let Some(why) = Members::misstep(&before.1, &configuration) {
                let (before, id) = (&before.1, entry.id);
                let detail =
                    format!("{node} changed from {before} to {configuration} at {id}: {why}");
                self.report(Invariant::Membership, detail);
            }
            self.account(node).changed.push((before.0, entry.id));
        }
    }

    /// Records that a node's writes up to `op` are durable.
    pub(crate) fn persisted(&mut self, node: NodeId, op: Op) {
        let law = self.law;
        let account = self.nodes.get_mut(&node).expect("every node is tracked");
        let committed = &self.committed;
        let mut lost = None;
        while let Some((_, records)) = account.issued.pop_front_if(|(issued, _)| *issued <= op) {
            for record in &records {
                if let Record::Append(entries) = record {
                    lost = lost.or_else(|| overwritten(committed, &account.durable, entries));
                }
                account.durable.take(record);
                if let Record::Promise(promise) = record
                    && let Some(candidate) = promise.node
                {
                    self.members.vote(law.reign(*promise), node, candidate);
                }
            }
        }
        if let Some(id) = lost {
            self.require_kept(node, id);
        }
        if self.is_eager && self.members.is_witness(node) {
            self.require_committed_by(node);
        }
    }

    /// Checks that a quorum still stores a committed entry that a node overwrote. The overwrite
    /// itself is legal: the node may follow a stale leader before it learns of the later one that
    /// committed the entry.
    fn require_kept(&mut self, node: NodeId, id: LogId) {
        let keeps = |node| self.nodes.get(&node).is_some_and(|account| account.keeps(id));
        let kept = commit(self.members.committed(), keeps);
        self.require(kept, Invariant::Durability, || {
            format!("{node} overwrote the committed entry {id}, and no quorum stores it")
        });
    }
}

/// Returns the first committed entry in `durable` that `entries` would overwrite.
fn overwritten(committed: &[Committed], durable: &Memory, entries: &[Entry]) -> Option<LogId> {
    let first = entries.first()?.id.index;
    let from = usize::try_from(first.0 - 1).unwrap_or(usize::MAX);
    committed.get(from..)?.iter().map(|committed| committed.id).find(|id| {
        let kept = |entry: &Entry| entry.id == *id;
        durable.holds(*id) && !entries.iter().any(kept)
    })
}
