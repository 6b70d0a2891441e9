//! The follower role: appends the leader's entries, acknowledges them and forwards proposals.

use althing_core::{Entry, Index, LogId, NodeId, Payload, Time};

use super::message::{AppendOutcome, Body};
use super::{Bug, Machine, Protocol, Role};
use crate::{Output, Proposal, ProposeError};

/// The state of a follower.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    pub(super) leader: Option<NodeId>,
    /// When the last message from the leader arrived.
    pub(super) last_contact: Time,
    /// When the election timer expires.
    pub(super) deadline: Time,
    /// The acknowledgement to send at the next drain.
    pending_ack: Option<PendingAck>,
    /// The highest read confirmation round that was acknowledged.
    round_acked: u64,
    /// The proposals to forward to the leader at the next drain.
    pub(super) to_forward: Vec<Proposal>,
    pub(super) to_forward_bytes: usize,
}

/// One combined acknowledgement for all appends since the last drain.
#[derive(Clone, Copy, Debug, Default)]
struct PendingAck {
    matched: Index,
    round: u64,
    /// A heartbeat arrived, so the leader needs a response within an election timeout.
    heartbeat: bool,
}

impl Follower {
    pub(super) const fn new(leader: Option<NodeId>, last_contact: Time, deadline: Time) -> Self {
        Self {
            leader,
            last_contact,
            deadline,
            pending_ack: None,
            round_acked: 0,
            to_forward: Vec::new(),
            to_forward_bytes: 0,
        }
    }
}

impl<P: Protocol> Machine<P> {
    /// Records `from` as the leader of the current epoch and restarts the election timer.
    pub(super) fn on_leader_message(&mut self, now: Time, from: NodeId) {
        if let Role::Candidate(_) = self.role {
            self.become_follower(now, self.epoch(), Some(from));
        }
        let deadline = self.election_deadline(now);
        match &mut self.role {
            Role::Follower(follower) => {
                assert!(
                    follower.leader.is_none_or(|leader| leader == from),
                    "two leaders in one epoch: {:?} and {from}",
                    follower.leader
                );
                follower.leader = Some(from);
                follower.last_contact = now;
                follower.deadline = deadline;
                self.extend_lease_promise(now);
            }
            Role::Candidate(_) | Role::Leader(_) => {
                panic!("two leaders in {}: {} and {from}", self.epoch(), self.id)
            }
        }
    }

    /// Handles AppendEntries, which may be an empty heartbeat (5.3).
    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        previous: LogId,
        entries: Vec<Entry>,
        commit: Index,
        round: u64,
    ) {
        // Compacted entries are committed, so they match the leader's.
        let begin = self.log.begin();
        if previous.index >= begin.index && !self.log.contains(previous) {
            let hint = self.log.backtrack_hint(previous);
            let outcome = AppendOutcome::Rejected { previous: previous.index, hint };
            let no_vote_for = self.lease_promise_millis();
            let reply = Body::AppendReply { round, no_vote_for, outcome };
            self.send_after(from, self.journal.last_promise_write(), reply);
            return;
        }
        let matched = previous.index.plus(entries.len() as u64).max(begin.index);
        let heartbeat = entries.is_empty();
        for entry in entries.into_iter().skip_while(|entry| entry.id.index <= begin.index) {
            self.append_entry(entry);
        }
        P::on_log_matched(self, matched);
        let limit = matched;
        let limit = if self.planted(Bug::CommitsUnmatched) { self.log.last().index } else { limit };
        self.commit = self.commit.max(commit.min(limit));
        self.queue_ack(matched, round, heartbeat);
    }

    pub(crate) fn append_entry(&mut self, entry: Entry) {
        let index = entry.id.index;
        let is_present = self.log.contains(entry.id);
        let is_present = is_present && !self.planted(Bug::TruncatesAlways);
        if is_present {
            return;
        }
        if index <= self.log.last().index {
            if self.planted(Bug::KeepsConflicts) {
                return;
            }
            assert!(index > self.commit, "the leader overwrites {index}, which is committed");
            self.log.truncate_from(index);
            self.journal.truncate_from(index);
            self.acceptances.truncate_from(index);
            self.roll_back_configuration(index);
        }
        if let Payload::Configuration(configuration) = &entry.payload {
            self.on_configuration_appended(index, configuration);
        }
        self.journal.append(entry.clone());
        self.log.append(entry);
    }

    /// Merges a match index and round into the pending acknowledgement.
    pub(super) fn queue_ack(&mut self, matched: Index, round: u64, heartbeat: bool) {
        if let Role::Follower(follower) = &mut self.role {
            let pending_ack = follower.pending_ack.get_or_insert_default();
            pending_ack.matched = pending_ack.matched.max(matched);
            pending_ack.round = pending_ack.round.max(round);
            pending_ack.heartbeat |= heartbeat;
        }
    }

    /// Advances the commit index if the local log contains the committed entry.
    pub(super) fn on_commit(&mut self, commit: LogId) {
        if self.log.contains(commit) {
            self.commit = self.commit.max(commit.index);
        }
    }

    /// Sends one acknowledgement for all appends since the last drain. The new match index waits
    /// until the entries are durable. A heartbeat response waits only until the term is durable.
    /// Otherwise the server could restart in an earlier term and let that term's leader overwrite
    /// acknowledged entries (figure 2: stable storage before responding).
    pub(super) fn send_pending_ack(&mut self) {
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        let Some(PendingAck { matched, round, heartbeat }) = follower.pending_ack.take() else {
            return;
        };
        let read_waits = round > follower.round_acked;
        follower.round_acked = follower.round_acked.max(round);
        let no_vote_for = self.lease_promise_millis();
        let reply = |matched| Body::<P>::AppendReply {
            round,
            no_vote_for,
            outcome: AppendOutcome::Accepted { matched },
        };
        let durable = self.journal.durable_index();
        let last_promise_write = self.journal.last_promise_write();
        let last_promise_write =
            last_promise_write.filter(|_| !self.planted(Bug::AnswersUnpromised));
        if matched <= durable {
            self.send_after(leader, last_promise_write, reply(matched));
            return;
        }
        if read_waits || heartbeat {
            self.send_after(leader, last_promise_write, reply(durable));
        }
        self.send_durably(leader, reply(matched));
    }

    /// Forwards the queued proposals to the leader.
    pub(super) fn forward_proposals(&mut self) {
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.to_forward.is_empty() {
            return;
        }
        follower.to_forward_bytes = 0;
        let mut proposals = std::mem::take(&mut follower.to_forward);
        let Some(leader) = follower.leader else {
            self.reject_unforwarded_proposals(proposals);
            return;
        };
        while !proposals.is_empty() {
            let rest = proposals
                .split_off(count_fitting_proposals(&proposals, self.options.append_bytes_max));
            self.send(leader, Body::Propose { proposals });
            proposals = rest;
        }
    }

    /// Rejects queued proposals that were never sent because the leader is gone.
    pub(super) fn reject_unforwarded_proposals(&mut self, proposals: Vec<Proposal>) {
        let reason = ProposeError::NoLeader;
        let refused =
            proposals.into_iter().map(|Proposal { id, .. }| Output::Refused { id, reason });
        self.outgoing.extend(refused);
    }
}

/// Returns how many proposals fit into `bytes_max`, but at least one.
fn count_fitting_proposals(proposals: &[Proposal], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |proposal: &&Proposal| {
        bytes += proposal.command.len();
        bytes <= bytes_max
    };
    proposals.iter().take_while(fits).count().max(1)
}
