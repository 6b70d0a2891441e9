//! Phase 1 of Multi-Paxos: collects promises and recovers the entries that may be chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use althing_core::{
    Acceptances, Ballot, Configuration, Entry, Index, LogId, NodeId, Op, Payload, Quorum, Time,
};

use super::PaxosRules;
use super::message::{ElectionMessage, LogSummary, Promise};
use crate::replication::{Body, Bug, Candidate, Machine, Role, Stage, take_fitting_entries};

/// A candidate's state after it has sent `Prepare`.
#[derive(Clone, Debug)]
pub enum CandidatePhase {
    /// Collecting promises.
    Collecting {
        /// The acceptors that were sent `Prepare`.
        prepared: BTreeSet<NodeId>,
        /// The complete and partial promises received so far.
        promises: BTreeMap<NodeId, ReceivedPromise>,
    },
    /// The entries are recovered. The candidate waits until its own acceptance of them is durable.
    Recovered {
        /// The write that contains the acceptance.
        written: Op,
    },
}

/// The parts of one acceptor's promise that have arrived.
#[derive(Clone, Debug)]
pub struct ReceivedPromise {
    /// The index up to which the acceptor's log matches the candidate's.
    previous: Index,
    /// The acceptor's entries after `previous`.
    entries: Vec<Entry>,
    commit: Index,
    acceptances: Acceptances,
}

impl ReceivedPromise {
    fn last_index(&self) -> Index {
        self.previous.plus(self.entries.len() as u64)
    }

    fn entry(&self, index: Index) -> Option<&Entry> {
        let position = index.0.checked_sub(self.previous.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }
}

/// An entry in one acceptor's log, with its accepted ballot.
#[derive(Clone, Copy)]
struct AcceptedEntry<'a> {
    /// The ballot of the latest acceptance. `None` if the entry is known to be chosen, which
    /// outranks every ballot.
    accepted: Option<Ballot>,
    entry: &'a Entry,
}

impl AcceptedEntry<'_> {
    /// Returns whether this acceptance takes priority over `other` (P2c).
    fn outranks(self, other: Self) -> bool {
        match (self.accepted, other.accepted) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(own), Some(other)) => own > other,
        }
    }
}

impl Machine<PaxosRules> {
    /// Starts a new ballot and sends `Prepare` to all voters (phase 1a).
    pub(super) fn prepare(&mut self, now: Time, is_transfer: bool) {
        let before = self.promise;
        self.promise = Ballot::new(before.round + 1, self.id);
        let record = self.promise;
        let record = if self.planted(Bug::ReusesBallot) { before } else { record };
        self.journal.record_promise(record);
        let prepared: BTreeSet<NodeId> = self.other_voters().into_iter().collect();
        let phase =
            CandidatePhase::Collecting { prepared: prepared.clone(), promises: BTreeMap::new() };
        self.start_candidacy(now, phase);
        prepared.into_iter().for_each(|acceptor| self.send_prepare(acceptor, is_transfer));
    }

    /// Sends `Prepare` once the ballot is durable, so that the ballot is never reused.
    fn send_prepare(&mut self, acceptor: NodeId, is_transfer: bool) {
        let summary = self.log_summary();
        self.send_durably(
            acceptor,
            Body::ElectionMessage(ElectionMessage::Prepare { summary, is_transfer }),
        );
    }

    pub(super) fn log_summary(&self) -> LogSummary {
        let begin = self.log.begin();
        let mut runs: Vec<LogId> = Vec::new();
        for entry in self.log.entries_from(begin.index.next()) {
            match runs.last_mut().filter(|run| run.ballot == entry.id.ballot) {
                Some(run) => *run = entry.id,
                None => runs.push(entry.id),
            }
        }
        LogSummary { begin, runs }
    }

    /// Returns whether to grant a pre-vote to a candidate with this log. A candidate may be behind,
    /// because phase 1 sends it the missing entries. But it is refused if they exceed one message:
    /// a long phase 1 leaves the group without a leader, and is wasted if the candidate is
    /// preempted. The witness has no commands to send, so it allows no missing ones.
    ///
    /// At least one node is never refused: among the logs with the latest start, the one with the
    /// highest last entry.
    pub(super) fn grants_pre_vote(&self, summary: &LogSummary) -> bool {
        let Some(agreed) = self.last_matching_index(summary) else { return false };
        let last = self.log.last();
        let bytes_max = if self.is_witness() { 0 } else { self.options.append_bytes_max };
        let one_message_start = self.tail_start(last.index, bytes_max);
        agreed < summary.begin.index || summary.last() >= last || one_message_start <= agreed
    }

    /// Responds to `Prepare` with the accepted entries (phase 1b). Adopting the message's ballot
    /// has already made the promise.
    pub(super) fn on_prepare(&mut self, now: Time, candidate: NodeId, summary: &LogSummary) {
        self.reset_election_timer(now);
        let Some(agreed) = self.last_matching_index(summary) else { return };
        if agreed >= summary.begin.index {
            self.send_promise_part(candidate, agreed);
        } else {
            self.send_empty_promise(candidate);
        }
    }

    /// Sends a promise without entries. The local log lacks the committed entry that the
    /// candidate's log starts after, so [`Self::recover_entries`] would ignore its entries. Sending
    /// a long log could also take long enough that other nodes repeatedly time out and preempt the
    /// candidate.
    fn send_empty_promise(&mut self, candidate: NodeId) {
        let promise = Promise {
            previous: Index::ZERO,
            entries: Vec::new(),
            more: false,
            commit: self.commit,
            acceptances: Vec::new(),
        };
        self.send_durably(candidate, Body::ElectionMessage(ElectionMessage::Promise(promise)));
    }

    /// Returns the last index at which the local log matches the candidate's, or zero if they do
    /// not match anywhere in the candidate's uncompacted range. Returns `None` if the candidate
    /// needs entries that are compacted here, in which case a promise cannot help it.
    fn last_matching_index(&self, summary: &LogSummary) -> Option<Index> {
        let begin = self.log.begin().index;
        let from = begin.max(summary.begin.index);
        let mut index = self.log.last().index.min(summary.last().index);
        while index >= from {
            if summary.ballot_at(index) == self.log.ballot_at(index) {
                return Some(index);
            }
            if index == Index::ZERO {
                break;
            }
            index = index.previous();
        }
        (summary.begin.index >= begin).then_some(Index::ZERO)
    }

    /// Sends the candidate the entries after `previous`, up to one message's worth.
    pub(super) fn send_promise_part(&mut self, candidate: NodeId, previous: Index) {
        let begin = self.log.begin().index;
        let (entries, more) = if previous < begin {
            (Vec::new(), false)
        } else {
            let rest = self.log.entries_from(previous.next());
            let (entries, _) = take_fitting_entries(rest, self.options.append_bytes_max);
            let reported = previous.plus(entries.len() as u64);
            (entries, reported < self.log.last().index)
        };
        let (entries, more) =
            if self.planted(Bug::TellsNothing) { (Vec::new(), false) } else { (entries, more) };
        let promise = Promise {
            previous,
            entries,
            more,
            commit: self.commit,
            acceptances: self.acceptances.iter().collect(),
        };
        self.send_durably(candidate, Body::ElectionMessage(ElectionMessage::Promise(promise)));
    }

    /// Handles one part of an acceptor's promise.
    pub(super) fn on_promise(&mut self, now: Time, from: NodeId, promise: Promise) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        let Stage::Election { phase: CandidatePhase::Collecting { promises, .. }, .. } =
            &mut candidate.stage
        else {
            return;
        };
        let Promise { previous, entries, more, commit, acceptances } = promise;
        match promises.get_mut(&from) {
            Some(known) if known.last_index() == previous && !entries.is_empty() => {
                known.entries.extend(entries);
                known.commit = commit;
                known.acceptances = Acceptances::new(acceptances);
            }
            // A duplicate.
            Some(_) => return,
            None => {
                let acceptances = Acceptances::new(acceptances);
                promises.insert(from, ReceivedPromise { previous, entries, commit, acceptances });
            }
        }
        let after = promises[&from].last_index();
        // Restart the election timer while phase 1 makes progress.
        let deadline = self.election_deadline(now);
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.deadline = deadline;
        }
        if more {
            self.send(from, Body::ElectionMessage(ElectionMessage::More { after }));
        } else {
            self.record_vote(now, from);
        }
    }

    /// Finishes phase 1 after a quorum has promised. If the recovered entries contain another
    /// configuration, a quorum of that one must promise too. The candidate then accepts the
    /// recovered entries under its own ballot, and becomes the leader once that is durable.
    ///
    /// A recovered entry that only the witness reported has no command, so it can be neither
    /// proposed nor skipped. The candidate waits for a promise from a node that has the command.
    ///
    /// A candidate that learns here that it is no longer a voter steps back, and leaves the
    /// election to the nodes that it learned this from. But if its own log already has all
    /// recovered entries, it may have the only copy, and becomes the leader.
    pub(super) fn finish_phase_one(&mut self, now: Time) {
        let Role::Candidate(candidate) = &self.role else { return };
        let Stage::Election { phase: CandidatePhase::Collecting { prepared, promises }, .. } =
            &candidate.stage
        else {
            return;
        };
        let recovered = self.recover_entries(promises);
        let members = self.configuration_after(&recovered);
        let is_enough = self.is_election_quorum(&candidate.granted, &members);
        let is_enough = is_enough || self.planted(Bug::IgnoresLearnedMembers);
        let is_enough = is_enough || self.planted(Bug::NeedsOnePromise);
        if !is_enough {
            let voters = members.nodes().into_iter();
            let own = self.id;
            let unprepared: Vec<NodeId> =
                voters.filter(|node| *node != own && !prepared.contains(node)).collect();
            self.send_additional_prepares(unprepared);
            return;
        }
        let has_commands = recovered.iter().all(|entry| entry.payload != Payload::Withheld);
        let has_commands = has_commands || self.planted(Bug::LeadsWithholding);
        if !has_commands {
            return;
        }
        if !members.is_voter(self.id)
            && recovered.last().is_some_and(|last| !self.is_last_entry(last.id))
        {
            self.become_follower(now, self.epoch(), None);
            return;
        }
        recovered.into_iter().for_each(|entry| self.append_entry(entry));
        self.accept_through(self.log.last().index);
        match self.journal.last_unsynced_write() {
            Some(written) => {
                if let Role::Candidate(Candidate { stage: Stage::Election { phase, .. }, .. }) =
                    &mut self.role
                {
                    *phase = CandidatePhase::Recovered { written };
                }
            }
            None => self.become_leader(now),
        }
    }

    fn is_last_entry(&self, id: LogId) -> bool {
        self.log.last() == id
    }

    fn send_additional_prepares(&mut self, acceptors: Vec<NodeId>) {
        if let Role::Candidate(Candidate {
            stage: Stage::Election { phase: CandidatePhase::Collecting { prepared, .. }, .. },
            ..
        }) = &mut self.role
        {
            prepared.extend(acceptors.iter().copied());
        }
        acceptors.into_iter().for_each(|acceptor| self.send_prepare(acceptor, false));
    }

    /// Handles a completed write on a candidate.
    pub(super) fn on_candidate_persisted(&mut self, now: Time, op: Op) {
        let Role::Candidate(candidate) = &self.role else { return };
        match &candidate.stage {
            Stage::Election { phase: CandidatePhase::Recovered { written }, .. } => {
                if *written <= op {
                    self.become_leader(now);
                }
            }
            Stage::Election { own_promise, .. } => {
                if *own_promise <= op && !candidate.granted.contains(&self.id) {
                    self.record_vote(now, self.id);
                }
            }
            Stage::PreVote => {}
        }
    }

    /// Returns the configuration in effect after the committed entries and `recovered`.
    fn configuration_after(&self, recovered: &[Entry]) -> Arc<Configuration> {
        let latest = recovered.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some(Arc::clone(configuration)),
            Payload::Noop | Payload::Command(_) | Payload::Withheld => None,
        });
        let committed = || self.configurations.at(self.commit);
        latest.or_else(|| committed().cloned()).unwrap_or_else(|| Arc::clone(&self.quorum_config))
    }

    /// Returns the entries to propose again after the commit index: at each index, the entry
    /// accepted under the highest ballot.
    ///
    /// At each index, only acceptors whose logs contain all entries recovered so far are
    /// considered. The others have a different entry at an earlier index, under a lower ballot.
    /// Acceptors accept in order. So if a later entry had been chosen under that lower ballot, the
    /// different entry would have been chosen too, and the leader of the higher ballot would have
    /// recovered it.
    fn recover_entries(&self, promises: &BTreeMap<NodeId, ReceivedPromise>) -> Vec<Entry> {
        let mut recovered: Vec<Entry> = Vec::new();
        let mut own_log_matches = true;
        let mut matching: Vec<&ReceivedPromise> = promises
            .values()
            .filter(|promised| self.acceptor_has_last_committed_entry(promised))
            .collect();
        loop {
            let index = self.commit.plus(recovered.len() as u64).next();
            let own = own_log_matches.then(|| self.own_entry(index)).flatten();
            let others =
                matching.iter().filter_map(|promised| self.acceptor_entry(promised, index));
            let best = own.into_iter().chain(others).reduce(|best, other| {
                let wins = other.outranks(best);
                let wins = if self.planted(Bug::LowestBallotWins) { !wins } else { wins };
                if wins { other } else { best }
            });
            let Some(AcceptedEntry { entry, .. }) = best else { return recovered };
            let id = entry.id;
            recovered.push(self.fill_withheld_command(entry, promises));
            own_log_matches &= self.log.contains(id);
            matching.retain(|promised| {
                self.acceptor_entry(promised, index).is_some_and(|held| held.entry.id == id)
            });
        }
    }

    /// Returns the entry with its command filled in from any log that has it. Entries with the same
    /// id have the same content.
    fn fill_withheld_command(
        &self,
        entry: &Entry,
        promises: &BTreeMap<NodeId, ReceivedPromise>,
    ) -> Entry {
        if entry.payload != Payload::Withheld {
            return entry.clone();
        }
        let index = entry.id.index;
        let reported = promises.values().filter_map(|promised| promised.entry(index));
        let mut held = self.log.entry(index).into_iter().chain(reported);
        let whole = held.find(|held| held.id == entry.id && held.payload != Payload::Withheld);
        let mut entry = whole.unwrap_or(entry).clone();
        if self.planted(Bug::FillsWithheld) && entry.payload == Payload::Withheld {
            entry.payload = Payload::Noop;
        }
        entry
    }

    /// Returns whether the acceptor's log contains the entry at the local commit index.
    fn acceptor_has_last_committed_entry(&self, promised: &ReceivedPromise) -> bool {
        let last = promised.entry(self.commit).map(|entry| entry.id);
        promised.previous >= self.commit || last.is_some_and(|last| self.log.contains(last))
    }

    fn own_entry(&self, index: Index) -> Option<AcceptedEntry<'_>> {
        let entry = self.log.entry(index)?;
        let accepted = Some(self.acceptances.ballot_at(index, entry.id.ballot));
        Some(AcceptedEntry { accepted, entry })
    }

    fn acceptor_entry<'a>(
        &'a self,
        promised: &'a ReceivedPromise,
        index: Index,
    ) -> Option<AcceptedEntry<'a>> {
        let entry = if index <= promised.previous {
            self.log.entry(index)?
        } else {
            promised.entry(index)?
        };
        let accepted = promised.acceptances.ballot_at(index, entry.id.ballot);
        let accepted = (index > promised.commit).then_some(accepted);
        Some(AcceptedEntry { accepted, entry })
    }
}
