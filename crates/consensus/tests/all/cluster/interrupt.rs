//! Injects a fault at every message of a membership change, a snapshot transfer and a leadership
//! transfer. The group must always recover, with the old or the new configuration and without
//! losing committed entries.

use std::time::Duration;

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;

use super::*;

/// The operation that the fault interrupts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// Replaces the leader with a new node, through a joint configuration.
    ReplaceLeader,
    /// Replaces a follower with a new node.
    ReplaceFollower,
    /// Removes the leader from a group of two voters.
    ShrinkToOne,
    /// Promotes a learner.
    Promote,
    /// Transfers leadership to a lagging follower.
    TransferLeadership,
    /// Sends a snapshot in chunks to a restarted follower that needs compacted entries.
    CatchUp,
}

/// The fault injected at one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Drop,
    Duplicate,
    CrashSender,
    CrashReceiver,
    IsolateSender,
    IsolateReceiver,
    /// All nodes crash simultaneously.
    CrashAll,
}

const OPERATIONS: [Operation; 6] = [
    Operation::ReplaceLeader,
    Operation::ReplaceFollower,
    Operation::ShrinkToOne,
    Operation::Promote,
    Operation::TransferLeadership,
    Operation::CatchUp,
];
const FAULTS: [Fault; 7] = [
    Fault::Drop,
    Fault::Duplicate,
    Fault::CrashSender,
    Fault::CrashReceiver,
    Fault::IsolateSender,
    Fault::IsolateReceiver,
    Fault::CrashAll,
];

/// Maximum heartbeat intervals until the group must have recovered: ten election timeouts.
const ROUNDS_MAX: usize = 100;

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

impl<P: Protocol> Cluster<P> {
    /// Returns a cluster of two or three members and one extra node, in which the leader n1 has
    /// started the operation.
    fn start_operation(operation: Operation, bug: Option<Bug>) -> Self {
        let mut cluster = Self { bug, ..Self::default() };
        let nodes = if operation == Operation::ShrinkToOne { 2 } else { 3 };
        let catches_up = operation == Operation::CatchUp;
        let keep_bytes = if catches_up { 0 } else { Options::default().keep_bytes };
        let chunk_bytes = if catches_up { 8 } else { 64 };
        cluster.build(
            &initial_configuration(nodes),
            1,
            Options { bug, keep_bytes, ..Options::default() },
            chunk_bytes,
        );
        cluster.tick(&[Node(node(1))], Member::wake_at).expect("the node exists");
        cluster.stabilize().expect("the cluster stabilizes");
        let n1 = Node(node(1));
        let mut begin = |changes: &[(&str, u64)]| {
            let steps = changes.iter().map(|(step, number)| {
                change(&((*step).to_owned(), Node(node(*number)))).expect("a step")
            });
            let steps: Vec<Change> = steps.collect();
            cluster.apply_input(n1, |member| member.change(&steps)).expect("the node is running");
        };
        match operation {
            Operation::ReplaceLeader => begin(&[("remove", 1), ("add", 4)]),
            Operation::ReplaceFollower => begin(&[("remove", 3), ("add", 4)]),
            Operation::ShrinkToOne => begin(&[("remove", 1)]),
            Operation::Promote => {
                begin(&[("learner", 4)]);
                cluster.stabilize().expect("the cluster stabilizes");
                let promote = [Change::Promote { node: node(4) }];
                cluster
                    .apply_input(n1, |member| member.change(&promote))
                    .expect("the node is running");
            }
            Operation::TransferLeadership => {
                let commands = ["x=1".to_owned()];
                cluster
                    .apply_input(n1, |member| member.propose(&commands))
                    .expect("the node is running");
                let to = node(3);
                cluster.apply_input(n1, |member| member.transfer(to)).expect("the node is running");
            }
            Operation::CatchUp => {
                cluster.kill(node(3));
                let commands = ["x=1", "a=1", "b=2", "c=3", "d=4", "e=5"].map(str::to_owned);
                cluster
                    .apply_input(n1, |member| member.propose(&commands))
                    .expect("the node is running");
                cluster.stabilize().expect("the cluster stabilizes");
                cluster.apply_input(n1, |member| member.snapshot()).expect("the node is running");
                let options = cluster.options.clone();
                cluster.members.get_mut(&node(3)).expect("the node exists").start(&options);
                let beat = |member: &Member<P>| member.now() + Duration::from_millis(100);
                cluster.tick(&[n1], beat).expect("the node is running");
            }
        }
        cluster
    }

    fn kill(&mut self, node: NodeId) {
        self.members.get_mut(&node).expect("the node exists").crash();
    }

    fn inject(&mut self, fault: Fault, envelope: Envelope<P>) {
        let from = envelope.from;
        let to = envelope.to;
        match fault {
            Fault::Drop => return,
            Fault::Duplicate => {
                self.deliver(vec![envelope.clone()]);
            }
            Fault::CrashSender => self.kill(from),
            Fault::CrashReceiver => {
                self.kill(to);
                return;
            }
            Fault::IsolateSender => self.network.isolate(BTreeSet::from([from])),
            Fault::IsolateReceiver => self.network.isolate(BTreeSet::from([to])),
            Fault::CrashAll => {
                let all: Vec<NodeId> = self.members.keys().copied().collect();
                all.into_iter().for_each(|node| self.kill(node));
            }
        }
        self.deliver(vec![envelope]);
    }

    /// Delivers all messages in order, and injects the fault at the given message number. Returns
    /// the number of messages.
    fn deliver_all(&mut self, fault: Option<(Fault, usize)>) -> usize {
        for count in 0..DELIVERIES_MAX {
            if self.network.in_flight().is_empty() {
                return count;
            }
            let envelope = self.network.take_at(0);
            match fault {
                Some((fault, number)) if number == count => self.inject(fault, envelope),
                _ => {
                    self.deliver(vec![envelope]);
                }
            }
        }
        panic!("the cluster never stabilizes");
    }

    /// Lets the group run with the fault for a while, then restarts all nodes, heals the network
    /// and waits for recovery.
    fn recover(&mut self) {
        self.pass_time(30);
        let options = self.options.clone();
        for member in self.members.values_mut().filter(|member| !member.is_alive()) {
            member.start(&options);
        }
        self.network.isolate(BTreeSet::new());
        for round in 0.. {
            self.pass_time(1);
            match self.unrecovered_reason() {
                None => return,
                Some(unrecovered_reason) => {
                    assert!(round < ROUNDS_MAX, "after {round} rounds: {unrecovered_reason}")
                }
            }
        }
    }

    /// Advances time by `rounds` heartbeat intervals and delivers all messages.
    fn pass_time(&mut self, rounds: usize) {
        for _ in 0..rounds {
            // Clocks run at different speeds, so that nodes do not campaign simultaneously.
            let step =
                |member: &Member<P>| member.now() + Duration::from_millis(100 + member.id.number());
            self.tick(&[], step).expect("the node exists");
            self.stabilize().expect("the cluster stabilizes");
        }
    }

    /// Returns why the group has not recovered yet, if it has not.
    fn unrecovered_reason(&self) -> Option<String> {
        let statuses = || self.members.values().filter_map(|m| Some((m.id, m.status()?)));
        let leaders: Vec<_> =
            statuses().filter(|(_, status)| status.role == Role::Leader).collect();
        let [(leader, leads)] = &leaders[..] else {
            return Some(format!("{} leaders", leaders.len()));
        };
        let members = &leads.configuration;
        if members.is_joint() || !members.voters().contains(*leader) {
            return Some(format!("{leader} leads {members}"));
        }
        let late = statuses().find(|(id, status)| {
            members.contains(*id) && (status.commit, status.last) != (leads.last.index, leads.last)
        });
        late.map(|(id, status)| format!("{id} is late: {status:?}"))
    }

    /// Commits one more command. Returns the configuration and the state, which must be equal on
    /// all members.
    fn commit_and_compare(&mut self) -> (Configuration, String) {
        let mut statuses = self.members.values().filter_map(|m| Some((m.id, m.status()?)));
        let (leader, status) =
            statuses.find(|(_, status)| status.role == Role::Leader).expect("there is a leader");
        let commands = ["y=2".to_owned()];
        self.apply_input(Node(leader), |member| member.propose(&commands))
            .expect("the node is running");
        self.stabilize().expect("the cluster stabilizes");
        let members = Configuration::clone(&status.configuration);
        let state = self.members[&leader].state().to_string();
        for (node, _) in members.members() {
            assert_eq!(self.members[&node].state().to_string(), state, "{node}");
        }
        assert!(state.ends_with("y=2"), "{leader} does not serve: {state}");
        (members, state)
    }

    /// Returns the last committed configuration.
    fn committed_configuration(&self) -> Option<String> {
        self.chosen.values().rev().find_map(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some(configuration.to_string()),
            Payload::Noop | Payload::Command(_) | Payload::Withheld => None,
        })
    }
}

/// Injects every fault at every message of every operation. Returns the number of cases.
fn inject_everywhere<P: Protocol>(bug: Option<Bug>) -> usize {
    let mut cases = 0;
    for operation in OPERATIONS {
        let mut before = Cluster::<P>::start_operation(operation, bug);
        let begun = before.committed_configuration();
        let count = before.deliver_all(None);
        assert_eq!(before.unrecovered_reason(), None, "{operation:?}, undisturbed");
        let done = before.committed_configuration();
        if operation == Operation::CatchUp {
            let status = before.members[&node(3)].status().expect("the node is running");
            assert!(status.begin.index > Index::ZERO, "the follower installed a snapshot");
        }
        let keeps_members = matches!(operation, Operation::TransferLeadership | Operation::CatchUp);
        assert_eq!(
            begun == done,
            keeps_members,
            "{operation:?} has the expected effect on the configuration"
        );
        for (fault, number) in FAULTS.iter().flat_map(|fault| (0..count).map(move |n| (*fault, n)))
        {
            let mut cluster = Cluster::<P>::start_operation(operation, bug);
            cluster.deliver_all(Some((fault, number)));
            let decided = cluster.committed_configuration() != begun;
            cluster.recover();
            let (members, state) = cluster.commit_and_compare();
            let what = format!("{operation:?}, message {number} {fault:?}: {members} [{state}]");
            let leave_joint = cluster.committed_configuration();
            assert!(leave_joint == begun || leave_joint == done, "{what}");
            assert!(!decided || leave_joint == done, "a committed change completes: {what}");
            if keeps_members {
                let is_committed = cluster
                    .chosen
                    .values()
                    .any(|entry| entry.payload == Payload::Command(b"x=1"[..].into()));
                assert_eq!(
                    is_committed,
                    state.contains("x=1"),
                    "a committed command is applied: {what}"
                );
            }
            cases += 1;
        }
    }
    cases
}

#[test]
fn the_group_recovers_from_a_fault_at_any_message() {
    for cases in [inject_everywhere::<RaftRules>(None), inject_everywhere::<PaxosRules>(None)] {
        println!("{cases} cases");
        assert!(cases > 600, "only {cases}: there is nothing to interrupt");
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn interruptions_expose_planted_membership_bugs() {
    let assert_detected = |inject: fn(Option<Bug>) -> usize, bug| {
        let found = std::panic::catch_unwind(|| inject(Some(bug)));
        assert!(found.is_err(), "{bug:?} was not detected");
    };
    for bug in [Bug::ForgetsConfiguration, Bug::StaysWhenRemoved] {
        assert_detected(inject_everywhere::<RaftRules>, bug);
        assert_detected(inject_everywhere::<PaxosRules>, bug);
    }
    // A Multi-Paxos leader recovers entries that only one node has, so these faults do not expose
    // this bug there.
    assert_detected(inject_everywhere::<RaftRules>, Bug::LeavesSilently);
}
