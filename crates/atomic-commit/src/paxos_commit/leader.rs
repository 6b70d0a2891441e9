//! The leader role of Paxos Commit.

use std::collections::BTreeMap;

use althing_core::{Ballot, Majority, NodeId, Quorum as _};

use super::{Message, Record, Votes};
use crate::party::{send, to_all, write};
use crate::planted::{Bug, planted};
use crate::{Decision, Party, Step};

/// Learns the chosen votes from the acceptors and sends the decision to the participants. Any other
/// leader can recover the same information.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    me: NodeId,
    participants: Vec<NodeId>,
    acceptors: Majority,
    /// Whether this leader starts the transaction.
    is_first: bool,
    /// The highest round that this leader has used or seen.
    round: u64,
    /// The promises for `round`, while phase 1 is in progress.
    promises: Option<Promises>,
    /// The latest accepted vote, by participant and acceptor.
    accepted: BTreeMap<NodeId, BTreeMap<NodeId, (Ballot, bool)>>,
    decision: Option<Decision>,
}

/// The accepted votes that each acceptor reported in its promise.
type Promises = BTreeMap<NodeId, BTreeMap<NodeId, (Ballot, bool)>>;

impl Leader {
    /// Creates a leader. The one with `is_first` starts the transaction.
    pub fn new(
        me: NodeId,
        participants: Vec<NodeId>,
        acceptors: &[NodeId],
        is_first: bool,
    ) -> Self {
        Self {
            me,
            participants,
            acceptors: Majority::new(acceptors.iter().copied()),
            is_first,
            round: 0,
            promises: None,
            accepted: BTreeMap::new(),
            decision: None,
        }
    }

    /// Starts phase 1(a) with a new ballot.
    fn start_phase_one(&mut self) -> Step<Self> {
        self.round += 1;
        self.promises = Some(BTreeMap::new());
        let inquire = Message::Inquire(Ballot::new(self.round, self.me));
        let messages = to_all(&self.acceptors.nodes(), &inquire);
        if planted(Bug::ReusesBallot) {
            return send(messages);
        }
        write(Record::Round(self.round), messages)
    }

    /// Starts phase 2(a) after a majority has promised. Proposes, for each participant, the vote
    /// that may have been chosen, or no if there is none.
    fn propose(&mut self) -> Step<Self> {
        let reported = self.promises.take().unwrap_or_default();
        let vote = |participant: &NodeId| {
            let accepted = || reported.values().filter_map(|votes| votes.get(participant));
            let found = accepted().max();
            let found = if planted(Bug::TakesOldest) { accepted().min() } else { found };
            if planted(Bug::ProposesYes) && found.is_none() {
                return true;
            }
            found.is_some_and(|(_, is_yes)| *is_yes)
        };
        let votes: Votes = self.participants.iter().map(|node| (*node, vote(node))).collect();
        let accept = Message::Accept(Ballot::new(self.round, self.me), votes);
        send(to_all(&self.acceptors.nodes(), &accept))
    }

    /// Returns the participant's vote if a majority accepted it under one ballot.
    fn chosen_vote(&self, participant: NodeId) -> Option<bool> {
        let accepted = self.accepted.get(&participant)?;
        accepted.values().find_map(|(ballot, is_yes)| {
            let holds = |node| {
                accepted.get(&node).is_some_and(|(under, vote)| {
                    let is_same_ballot = under == ballot;
                    let is_same_ballot = is_same_ballot || planted(Bug::MixesBallots);
                    is_same_ballot && vote == is_yes
                })
            };
            self.acceptors.is_phase_two_quorum(&holds).then_some(*is_yes)
        })
    }

    fn learn(&mut self, from: NodeId, ballot: Ballot, votes: &Votes) -> Step<Self> {
        for (participant, is_yes) in votes {
            let accepted = self.accepted.entry(*participant).or_default();
            let latest = accepted.entry(from).or_insert((ballot, *is_yes));
            *latest = (*latest).max((ballot, *is_yes));
        }
        let chosen = || self.participants.iter().map(|node| self.chosen_vote(*node));
        let mut is_commit = chosen().all(|vote| vote == Some(true));
        if planted(Bug::CommitsOnOne) {
            is_commit = chosen().any(|vote| vote == Some(true));
        }
        self.decision = if is_commit {
            Some(Decision::Commit)
        } else if chosen().any(|vote| vote == Some(false)) {
            Some(Decision::Abort)
        } else {
            return send(Vec::new());
        };
        self.send_decision()
    }

    fn send_decision(&self) -> Step<Self> {
        let decide = self.decision.map(Message::Decide);
        send(decide.map_or_else(Vec::new, |decide| to_all(&self.participants, &decide)))
    }
}

impl Party for Leader {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        let recipients = if self.is_first { &*self.participants } else { &[] };
        send(to_all(recipients, &Message::Prepare))
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        match message {
            Message::Accepted(ballot, votes) if self.decision.is_none() => {
                self.learn(from, ballot, &votes)
            }
            Message::Promise(ballot, votes) if ballot == Ballot::new(self.round, self.me) => {
                let Some(promises) = &mut self.promises else { return send(Vec::new()) };
                promises.insert(from, votes);
                let is_enough =
                    self.acceptors.is_phase_one_quorum(&|node| promises.contains_key(&node));
                if is_enough { self.propose() } else { send(Vec::new()) }
            }
            // The next attempt uses a higher round than the promised one.
            Message::Refuse(promised) => {
                self.round = self.round.max(promised.round);
                send(Vec::new())
            }
            Message::Ask => {
                let decide = self.decision.map(|decision| (from, Message::Decide(decision)));
                send(decide.into_iter().collect())
            }
            _ => send(Vec::new()),
        }
    }

    fn time_out(&mut self) -> Step<Self> {
        if self.decision.is_some() { send(Vec::new()) } else { self.start_phase_one() }
    }

    fn decision(&self) -> Option<Decision> {
        self.decision
    }

    fn restart(&self, record: Option<Record>) -> Self {
        let acceptors = self.acceptors.nodes();
        let new = Self::new(self.me, self.participants.clone(), &acceptors, self.is_first);
        match record {
            Some(Record::Round(round)) => Self { round, ..new },
            _ => new,
        }
    }
}
