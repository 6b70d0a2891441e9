//! The coordinator role of two-phase commit.

use std::collections::BTreeSet;
use std::mem;

use althing_core::NodeId;

use super::{Message, Record};
use crate::party::{send, to_all, write};
use crate::planted::{Bug, has};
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
        silent: BTreeSet<NodeId>,
        /// Participants that voted yes.
        able: BTreeSet<NodeId>,
    },
    /// Waiting for the last agent's decision.
    Delegated {
        able: BTreeSet<NodeId>,
    },
    /// Committed, and waiting for acknowledgements.
    Committing {
        unconfirmed: BTreeSet<NodeId>,
    },
    Over(Decision),
    /// Restarted without a record: queries get the presumed abort.
    Forgotten,
}

impl Coordinator {
    /// Creates a coordinator. If `last` is one of the participants, it is the last agent and
    /// decides.
    pub fn new(participants: impl IntoIterator<Item = NodeId>, last: Option<NodeId>) -> Self {
        let mut others: BTreeSet<NodeId> = participants.into_iter().collect();
        let last = last.filter(|last| others.remove(last));
        let phase = Phase::Voting { silent: others.clone(), able: BTreeSet::new() };
        Self { others, last, phase }
    }

    /// Ends the voting phase after all participants voted and none voted no.
    fn conclude(&mut self, able: BTreeSet<NodeId>) -> Step<Self> {
        if let Some(last) = self.last {
            self.phase = Phase::Delegated { able };
            return send(vec![(last, Message::Delegate)]);
        }
        if able.is_empty() {
            // All participants are read-only, so there is nothing to send or persist.
            self.phase = Phase::Over(Decision::Commit);
            return send(Vec::new());
        }
        let step = self.commit(able.clone());
        if has(Bug::TellsUnwritten) { step } else { write(Record::Commit(able), step.written()) }
    }

    fn commit(&mut self, able: BTreeSet<NodeId>) -> Step<Self> {
        let messages = to_all(&able, &Message::Decide(Decision::Commit));
        self.phase = if able.is_empty() {
            Phase::Over(Decision::Commit)
        } else {
            Phase::Committing { unconfirmed: able }
        };
        send(messages)
    }

    /// Notifies the participants that may have voted yes. No acknowledgement is needed: a
    /// participant that misses the message queries and gets the presumed abort.
    fn abort<'a>(&mut self, concerned: impl IntoIterator<Item = &'a NodeId>) -> Step<Self> {
        self.phase = Phase::Over(Decision::Abort);
        send(to_all(concerned, &Message::Decide(Decision::Abort)))
    }

    /// Returns the decision to report to a query, or `None` while undecided.
    fn presumption(&self) -> Option<Decision> {
        match self.phase {
            Phase::Forgotten if has(Bug::PresumesCommit) => Some(Decision::Commit),
            Phase::Forgotten => Some(Decision::Abort),
            _ => self.decision(),
        }
    }

    fn count(&mut self, from: NodeId, vote: Vote) -> Step<Self> {
        let Phase::Voting { silent, able } = &mut self.phase else {
            // The vote is late. A participant that prepared for an aborted transaction must roll
            // back.
            let is_late = vote == Vote::Yes && self.presumption() == Some(Decision::Abort);
            let answer = is_late.then_some((from, Message::Decide(Decision::Abort)));
            return send(answer.into_iter().collect());
        };
        if !silent.remove(&from) {
            return send(Vec::new());
        }
        match vote {
            Vote::Yes => _ = able.insert(from),
            Vote::ReadOnly => {}
            Vote::No => {
                let concerned: BTreeSet<NodeId> = able.union(silent).copied().collect();
                return self.abort(&concerned);
            }
        }
        let is_enough = silent.is_empty()
            || has(Bug::CommitsOnMajority) && silent.len() <= able.len()
            || has(Bug::DelegatesEarly) && self.last.is_some();
        if !is_enough {
            return send(Vec::new());
        }
        let able = mem::take(able);
        self.conclude(able)
    }
}

impl Party for Coordinator {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        if self.others.is_empty() {
            return self.conclude(BTreeSet::new());
        }
        send(to_all(&self.others, &Message::Prepare))
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        match (message, &mut self.phase) {
            (Message::Vote(vote), _) => return self.count(from, vote),
            (Message::Decide(decision), Phase::Delegated { able }) if self.last == Some(from) => {
                let able = mem::take(able);
                // The last agent persists the decision. A restarted coordinator queries it again.
                return match decision {
                    Decision::Commit => self.commit(able),
                    Decision::Abort => self.abort(&able),
                };
            }
            (Message::Done, Phase::Committing { unconfirmed }) => {
                unconfirmed.remove(&from);
                if unconfirmed.is_empty() || has(Bug::ForgetsEarly) {
                    self.phase = Phase::Over(Decision::Commit);
                    return write(Record::End, Vec::new());
                }
            }
            (Message::Ask, _) => {
                let answer = self.presumption().map(|decision| (from, Message::Decide(decision)));
                return send(answer.into_iter().collect());
            }
            _ => {}
        }
        send(Vec::new())
    }

    /// Treats missing votes as no, and resends unacknowledged commits.
    fn time_out(&mut self) -> Step<Self> {
        match &mut self.phase {
            Phase::Voting { silent, able } if has(Bug::CommitsOnTimeOut) => {
                let all = able.union(silent).copied().collect();
                self.conclude(all)
            }
            Phase::Voting { silent, able } => {
                let concerned: BTreeSet<NodeId> = able.union(silent).copied().collect();
                self.abort(&concerned)
            }
            Phase::Delegated { able } if has(Bug::PresumesLastAgent) => {
                let able = mem::take(able);
                self.abort(&able)
            }
            Phase::Delegated { .. } => send(to_all(&self.last, &Message::Ask)),
            Phase::Committing { unconfirmed } => {
                send(to_all(&*unconfirmed, &Message::Decide(Decision::Commit)))
            }
            Phase::Over(_) | Phase::Forgotten => send(Vec::new()),
        }
    }

    fn decision(&self) -> Option<Decision> {
        match self.phase {
            Phase::Voting { .. } | Phase::Delegated { .. } | Phase::Forgotten => None,
            Phase::Committing { .. } => Some(Decision::Commit),
            Phase::Over(decision) => Some(decision),
        }
    }

    fn is_waiting(&self) -> bool {
        !matches!(self.phase, Phase::Over(_) | Phase::Forgotten)
    }

    fn restart(&self, record: Option<Record>) -> Self {
        let phase = match record {
            Some(Record::Commit(unconfirmed)) => Phase::Committing { unconfirmed },
            // The last agent may have decided already. Participants that did not vote yes ignore
            // the decision.
            _ if self.last.is_some() => Phase::Delegated { able: self.others.clone() },
            _ => Phase::Forgotten,
        };
        Self { phase, ..self.clone() }
    }
}
