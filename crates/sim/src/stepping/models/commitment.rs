//! One transaction under two-phase or three-phase commit.

use std::collections::BTreeSet;
use std::fmt::Display;

use althing_atomic_commit::three_phase::{Site, Termination};
use althing_atomic_commit::two_phase::{self, Record, Role};
use althing_atomic_commit::{self as protocol, Decision, Step, Vote, three_phase};
use althing_core::{Majority, NodeId};

use super::{Model, Party, check, id_of, index_of, node};
use crate::commitment::{Property, check_decision};
use crate::stepping::{Check, Node, NodeAction};

/// The first party coordinates.
const NAMES: [&str; 4] = ["A", "B", "C", "D"];

pub(crate) struct Commitment<P: protocol::Party> {
    parties: Vec<P>,
    disks: Vec<Option<P::Record>>,
    /// The parties that vote no.
    refusing: BTreeSet<usize>,
    termination: Termination,
    decided: BTreeSet<(NodeId, Decision)>,
    violated: BTreeSet<Property>,
}

/// What the scene needs of a protocol besides its state machine.
pub(crate) trait Narrated: protocol::Party<Record: Clone, Message: Clone + Display> {
    fn new(index: usize, votes_yes: bool, termination: Termination) -> Self;
    fn state(&self, disk: Option<&Self::Record>) -> String;
    /// Returns the rule of a message, or of a timeout, that has not led to a decision.
    fn rule(message: Option<&Self::Message>) -> &'static str;
    /// Returns the rule by which a message or a timeout leads to a decision.
    fn deciding_rule(message: Option<&Self::Message>, decision: Decision) -> &'static str;
}

impl Commitment<Role> {
    pub(crate) fn two_phase() -> Self {
        Self::new(Termination::Quorum)
    }
}

impl Commitment<Site> {
    pub(crate) fn three_phase(termination: Termination) -> Self {
        Self::new(termination)
    }
}

impl<P: Narrated> Commitment<P> {
    fn new(termination: Termination) -> Self {
        let parties = (0..NAMES.len()).map(|index| P::new(index, true, termination)).collect();
        let (disks, (refusing, decided, violated)) = (vec![None; NAMES.len()], Default::default());
        Self { parties, disks, refusing, termination, decided, violated }
    }

    /// Writes, sends and sets the timer. Returns the party's decision if it is new.
    fn apply(&mut self, party: &mut Party<P::Message>, step: Step<P>) -> Option<Decision> {
        let index = party.index;
        self.disks[index] = step.state().clone().or_else(|| self.disks[index].take());
        step.written().into_iter().for_each(|(to, message)| party.send(index_of(to), message));
        if self.parties[index].is_waiting() {
            // Different timeouts keep two sites from taking over at the same moment.
            party.wake_after(600 + 350 * index as u64);
        }
        let decision = self.parties[index].decision()?;
        self.decided.insert((id_of(index), decision)).then_some(())?;
        self.violated.extend(check_decision(decision, &self.decided, self.refusing.is_empty()));
        Some(decision)
    }
}

impl<P: Narrated> Model for Commitment<P> {
    type Message = P::Message;

    fn nodes(&self) -> Vec<Node> {
        let describe = |(index, party): (usize, &P)| {
            let role = if index == 0 { "coordinator" } else { "participant" };
            let state = party.state(self.disks[index].as_ref());
            let can_refuse = index > 0 && state == "working" && !self.refusing.contains(&index);
            let actions = can_refuse.then_some(NodeAction::Refuse).into_iter().collect();
            Node { actions, ..node(NAMES[index], role, vec![("state", state)]) }
        };
        self.parties.iter().enumerate().map(describe).collect()
    }

    fn checks(&self) -> Vec<Check> {
        let holds = |property| !self.violated.contains(&property);
        vec![
            check("Agreement", holds(Property::Agreement)),
            check("Validity", holds(Property::Validity)),
        ]
    }

    fn start(&mut self, party: &mut Party<P::Message>, is_restart: bool) {
        let own = &mut self.parties[party.index];
        let step = if is_restart {
            *own = own.restart(self.disks[party.index].clone());
            Step::<P>::new(None, Vec::new())
        } else {
            own.begin()
        };
        self.apply(party, step);
    }

    fn receive(
        &mut self,
        party: &mut Party<P::Message>,
        from: usize,
        message: P::Message,
    ) -> &'static str {
        let had_decided = self.parties[party.index].decision().is_some();
        let step = self.parties[party.index].receive(id_of(from), message.clone());
        match self.apply(party, step) {
            Some(decision) => P::deciding_rule(Some(&message), decision),
            None if had_decided => "has-decided",
            None => P::rule(Some(&message)),
        }
    }

    fn time_out(&mut self, party: &mut Party<P::Message>) -> Option<&'static str> {
        let own = &mut self.parties[party.index];
        let had_decided = own.decision().is_some();
        let step = own.is_waiting().then(|| own.time_out())?;
        Some(match self.apply(party, step) {
            Some(decision) => P::deciding_rule(None, decision),
            None if had_decided => "repeats-decision",
            None => P::rule(None),
        })
    }

    fn act(&mut self, party: &mut Party<P::Message>, _: NodeAction) {
        self.refusing.insert(party.index);
        self.parties[party.index] = P::new(party.index, false, self.termination);
    }
}

impl Narrated for Role {
    fn new(index: usize, votes_yes: bool, _: Termination) -> Self {
        let vote = if votes_yes { Vote::Yes } else { Vote::No };
        let votes: Vec<_> = (1..NAMES.len()).map(|index| (id_of(index), vote)).collect();
        Self::all_parties(id_of(0), &votes, false).swap_remove(index).1
    }

    fn state(&self, disk: Option<&Record>) -> String {
        use protocol::Party as _;
        match (self.decision(), disk) {
            (Some(decision), _) => decision.to_string(),
            (None, Some(Record::Prepared)) => "prepared".to_owned(),
            (None, _) if self.is_waiting() => "working".to_owned(),
            (None, _) => "forgotten".to_owned(),
        }
    }

    fn rule(message: Option<&two_phase::Message>) -> &'static str {
        match message {
            Some(two_phase::Message::Prepare) => "prepares",
            Some(two_phase::Message::Vote(_)) => "collects-vote",
            Some(two_phase::Message::Ask) => "presumes-abort",
            Some(_) => "receives",
            None => "is-in-doubt",
        }
    }

    fn deciding_rule(message: Option<&two_phase::Message>, decision: Decision) -> &'static str {
        match (message, decision) {
            (Some(two_phase::Message::Decide(_)), _) => "follows-decision",
            (Some(_), Decision::Commit) => "decides-commit",
            (Some(_), Decision::Abort) => "aborts-on-no",
            (None, _) => "aborts-on-timeout",
        }
    }
}

impl Narrated for Site {
    fn new(index: usize, votes_yes: bool, termination: Termination) -> Self {
        let sites = Majority::new((0..NAMES.len()).map(id_of));
        Self::new(id_of(index), sites, id_of(0), termination, votes_yes)
    }

    fn state(&self, _: Option<&three_phase::SiteRecord>) -> String {
        self.durable().state.to_string()
    }

    fn rule(message: Option<&three_phase::Message>) -> &'static str {
        match message {
            Some(three_phase::Message::Prepare) => "site-votes",
            Some(three_phase::Message::Vote(_)) => "site-collects-vote",
            Some(three_phase::Message::Inquire(_)) => "site-reports",
            Some(three_phase::Message::Report(..)) => "site-collects-report",
            Some(three_phase::Message::Attempt(..)) => "site-pre-decides",
            Some(three_phase::Message::Ready(_)) => "site-collects-ready",
            Some(three_phase::Message::Decide(_)) => "receives",
            None => "site-takes-over",
        }
    }

    fn deciding_rule(message: Option<&three_phase::Message>, _: Decision) -> &'static str {
        match message {
            Some(three_phase::Message::Decide(_)) => "site-follows",
            Some(_) => "site-decides",
            None => "site-decides-alone",
        }
    }
}
