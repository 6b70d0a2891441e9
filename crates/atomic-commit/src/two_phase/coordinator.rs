//! The coordinator role of two-phase commit.

use std::collections::BTreeSet;
use std::mem;

use althing_core::NodeId;

use super::{Message, Record};
use crate::party::{send, to_all, write};
use crate::planted::{Bug, planted};
use crate::{Decision, Party, Step, Vote};

/// Collects the votes, decides, and resends a commit until all participants acknowledge it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator {
    /// All participants except the last agent.
    others: BTreeSet<NodeId>,
    last: Option<NodeId>,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Voting {
        /// Participants that have not voted.
        awaiting: BTreeSet<NodeId>,
        /// Participants that voted yes.
        prepared: BTreeSet<NodeId>,
    },
    /// Waiting for the last agent's decision.
    Delegated {
        prepared: BTreeSet<NodeId>,
    },
    /// Committed, and waiting for acknowledgements.
    Committing {
        unacknowledged: BTreeSet<NodeId>,
    },
    Decided(Decision),
    /// Restarted without a record: queries get the presumed abort.
    Forgotten,
}

impl Coordinator {
    /// Creates a coordinator. If `last` is one of the participants, it is the last agent and
    /// decides.
    pub fn new(participants: impl IntoIterator<Item = NodeId>, last: Option<NodeId>) -> Self {
        let mut others: BTreeSet<NodeId> = participants.into_iter().collect();
        let last = last.filter(|last| others.remove(last));
        let phase = Phase::Voting { awaiting: others.clone(), prepared: BTreeSet::new() };
        Self { others, last, phase }
    }

    /// Ends the voting phase after all participants voted and none voted no.
    fn finish_voting(&mut self, prepared: BTreeSet<NodeId>) -> Step<Self> {
        if let Some(last) = self.last {
            self.phase = Phase::Delegated { prepared };
            return send(vec![(last, Message::Delegate)]);
        }
        if prepared.is_empty() {
            // All participants are read-only, so there is nothing to send or persist.
            self.phase = Phase::Decided(Decision::Commit);
            return send(Vec::new());
        }
        let step = self.commit(prepared.clone());
        if planted(Bug::TellsUnwritten) {
            return step;
        }
        write(Record::Commit(prepared), step.written())
    }

    fn commit(&mut self, prepared: BTreeSet<NodeId>) -> Step<Self> {
        let messages = to_all(&prepared, &Message::Decide(Decision::Commit));
        self.phase = if prepared.is_empty() {
            Phase::Decided(Decision::Commit)
        } else {
            Phase::Committing { unacknowledged: prepared }
        };
        send(messages)
    }

    /// Notifies the participants that may have voted yes. No acknowledgement is needed: a
    /// participant that misses the message queries and gets the presumed abort.
    fn abort<'a>(&mut self, to_notify: impl IntoIterator<Item = &'a NodeId>) -> Step<Self> {
        self.phase = Phase::Decided(Decision::Abort);
        send(to_all(to_notify, &Message::Decide(Decision::Abort)))
    }

    /// Returns the decision to report to a query, or `None` while undecided.
    fn decision_to_report(&self) -> Option<Decision> {
        if planted(Bug::PresumesCommit) && self.phase == Phase::Forgotten {
            return Some(Decision::Commit);
        }
        match self.phase {
            Phase::Forgotten => Some(Decision::Abort),
            _ => self.decision(),
        }
    }

    fn on_vote(&mut self, from: NodeId, vote: Vote) -> Step<Self> {
        let Phase::Voting { awaiting, prepared } = &mut self.phase else {
            // The vote is late. A participant that prepared for an aborted transaction must roll
            // back.
            let is_late = vote == Vote::Yes && self.decision_to_report() == Some(Decision::Abort);
            let response = is_late.then_some((from, Message::Decide(Decision::Abort)));
            return send(response.into_iter().collect());
        };
        if !awaiting.remove(&from) {
            return send(Vec::new());
        }
        match vote {
            Vote::Yes => _ = prepared.insert(from),
            Vote::ReadOnly => {}
            Vote::No => {
                let to_notify: BTreeSet<NodeId> = prepared.union(awaiting).copied().collect();
                return self.abort(&to_notify);
            }
        }
        let is_enough = awaiting.is_empty();
        let is_enough =
            is_enough || planted(Bug::CommitsOnMajority) && awaiting.len() <= prepared.len();
        let is_enough = is_enough || planted(Bug::DelegatesEarly) && self.last.is_some();
        if !is_enough {
            return send(Vec::new());
        }
        let prepared = mem::take(prepared);
        self.finish_voting(prepared)
    }
}

impl Party for Coordinator {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        if self.others.is_empty() {
            return self.finish_voting(BTreeSet::new());
        }
        send(to_all(&self.others, &Message::Prepare))
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        match (message, &mut self.phase) {
            (Message::Vote(vote), _) => return self.on_vote(from, vote),
            (Message::Decide(decision), Phase::Delegated { prepared })
                if self.last == Some(from) =>
            {
                let prepared = mem::take(prepared);
                // The last agent persists the decision. A restarted coordinator queries it again.
                return match decision {
                    Decision::Commit => self.commit(prepared),
                    Decision::Abort => self.abort(&prepared),
                };
            }
            (Message::Done, Phase::Committing { unacknowledged }) => {
                unacknowledged.remove(&from);
                let is_complete = unacknowledged.is_empty();
                let is_complete = is_complete || planted(Bug::ForgetsEarly);
                if is_complete {
                    self.phase = Phase::Decided(Decision::Commit);
                    return write(Record::End, Vec::new());
                }
            }
            (Message::Ask, _) => {
                let response =
                    self.decision_to_report().map(|decision| (from, Message::Decide(decision)));
                return send(response.into_iter().collect());
            }
            _ => {}
        }
        send(Vec::new())
    }

    /// Treats missing votes as no, and resends unacknowledged commits.
    fn time_out(&mut self) -> Step<Self> {
        if planted(Bug::CommitsOnTimeOut)
            && let Phase::Voting { awaiting, prepared } = &self.phase
        {
            return self.finish_voting(prepared.union(awaiting).copied().collect());
        }
        if planted(Bug::PresumesLastAgent)
            && let Phase::Delegated { prepared } = &self.phase
        {
            return self.abort(&prepared.clone());
        }
        match &mut self.phase {
            Phase::Voting { awaiting, prepared } => {
                let to_notify: BTreeSet<NodeId> = prepared.union(awaiting).copied().collect();
                self.abort(&to_notify)
            }
            Phase::Delegated { .. } => send(to_all(&self.last, &Message::Ask)),
            Phase::Committing { unacknowledged } => {
                send(to_all(&*unacknowledged, &Message::Decide(Decision::Commit)))
            }
            Phase::Decided(_) | Phase::Forgotten => send(Vec::new()),
        }
    }

    fn decision(&self) -> Option<Decision> {
        match self.phase {
            Phase::Voting { .. } | Phase::Delegated { .. } | Phase::Forgotten => None,
            Phase::Committing { .. } => Some(Decision::Commit),
            Phase::Decided(decision) => Some(decision),
        }
    }

    fn is_waiting(&self) -> bool {
        !matches!(self.phase, Phase::Decided(_) | Phase::Forgotten)
    }

    fn restart(&self, record: Option<Record>) -> Self {
        let phase = match record {
            Some(Record::Commit(unacknowledged)) => Phase::Committing { unacknowledged },
            // The last agent may have decided already. Participants that did not vote yes ignore
            // the decision.
            _ if self.last.is_some() => Phase::Delegated { prepared: self.others.clone() },
            _ => Phase::Forgotten,
        };
        Self { phase, ..self.clone() }
    }
}
