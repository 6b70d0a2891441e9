//! The `Protocol` implementation of Multi-Paxos.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Acceptance, Ballot, Index, NodeId, Op, Time};

use super::message::ElectionMessage;
use super::phase_one::CandidatePhase;
use crate::replication::{Body, Bug, Machine, Protocol, Sealed};

/// The rules of Multi-Paxos. Epochs are ballots. Any voter can become the leader by recovering the
/// accepted entries from a quorum and proposing them again under its own ballot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaxosRules {}

impl Sealed for PaxosRules {}

impl Protocol for PaxosRules {
    const NAME: &'static str = "paxos/2";
    const EPOCH_PREFIX: char = 'b';

    type ElectionMessage = ElectionMessage;
    type CandidateState = CandidatePhase;

    fn epoch(promise: Ballot) -> Ballot {
        promise
    }

    fn encode_epoch(epoch: Ballot, writer: &mut Writer<'_>) {
        writer.ballot(epoch);
    }

    fn decode_epoch(reader: &mut Reader<'_>) -> Result<Ballot, DecodeError> {
        reader.ballot()
    }

    fn pre_vote_request(machine: &Machine<Self>) -> ElectionMessage {
        ElectionMessage::PreVote { summary: machine.log_summary() }
    }

    fn start_election(machine: &mut Machine<Self>, now: Time, is_transfer: bool) {
        machine.prepare(now, is_transfer);
    }

    fn handle_message(
        machine: &mut Machine<Self>,
        now: Time,
        from: NodeId,
        election: ElectionMessage,
    ) {
        match election {
            ElectionMessage::PreVote { summary } => {
                let granted = machine.grants_pre_vote(&summary);
                machine.send(from, Body::PreVoteReply { granted });
            }
            ElectionMessage::Prepare { summary, .. } => machine.on_prepare(now, from, &summary),
            ElectionMessage::More { after } => {
                machine.reset_election_timer(now);
                machine.send_promise_part(from, after);
            }
            ElectionMessage::Promise(promise) => machine.on_promise(now, from, promise),
            // `receive` has already adopted the message's ballot if it was higher.
            ElectionMessage::Outbid => {}
        }
    }

    fn on_election_quorum(machine: &mut Machine<Self>, now: Time) {
        machine.finish_phase_one(now);
    }

    fn persisted(machine: &mut Machine<Self>, now: Time, op: Op) {
        machine.on_candidate_persisted(now, op);
    }

    /// Accepts the entries that the follower already has under the leader's ballot.
    fn on_log_matched(machine: &mut Machine<Self>, matched: Index) {
        machine.accept_through(matched);
    }

    /// Returns true: the leader proposes old entries again under its own ballot, so a quorum is
    /// always enough.
    fn may_commit(_machine: &Machine<Self>, _reached: Index) -> bool {
        true
    }
}

impl Machine<PaxosRules> {
    /// Accepts all entries up to `matched` under the current ballot (phase 2b). Committed entries
    /// and entries first proposed under this ballot need no record.
    pub(super) fn accept_through(&mut self, matched: Index) {
        let ballot = self.promise;
        let through = self.log.last_index_below_ballot(ballot, matched);
        let is_accepted = self.acceptances.ballot_at(through, Ballot::ZERO) >= ballot;
        let is_accepted = is_accepted || self.planted(Bug::KeepsOldBallots);
        if through <= self.commit || is_accepted {
            return;
        }
        let acceptance = Acceptance { ballot, through };
        self.acceptances.accept(acceptance);
        self.journal.record_acceptance(acceptance);
    }
}
