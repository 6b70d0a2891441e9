//! Tests that the checker reports each kind of violation.

use std::sync::Arc;

use althing_consensus::{MembershipStatus, RecoveredState, Role, Status};
use althing_core::{Change, Configuration, Entry, Payload};

use super::*;

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

fn id(round: u64, leader: u64, index: u64) -> LogId {
    LogId::new(Ballot::new(round, node(leader)), Index(index))
}

fn entry(id: LogId, text: &str) -> Entry {
    Entry { id, payload: Payload::Command(Arc::from(text.as_bytes())) }
}

fn status(role: Role, promise: Ballot, commit: u64) -> Status {
    Status {
        role,
        promise,
        leader: None,
        last: LogId::ZERO,
        durable: Index::ZERO,
        commit: Index(commit),
        begin: LogId::ZERO,
        matched: Vec::new(),
        membership: MembershipStatus::Voter,
        configuration: Configuration::of((1..=3).map(node)).into(),
        configured: Index::ZERO,
        transferring: None,
        lease_until: Time::ZERO,
    }
}

fn report(checker: &mut Checker, node: NodeId, status: &Status) {
    checker.check_role_and_promise(node, status, Time::ZERO, Time::ZERO);
}

fn elect(checker: &mut Checker, at: u64, round: u64) {
    report(checker, node(at), &status(Role::Leader, Ballot::new(round, node(at)), 0));
}

/// Returns the state of a node that restarts without a snapshot.
fn recovered(promise: Ballot, entries: &[Entry]) -> RecoveredState {
    RecoveredState { promise, entries: entries.to_vec(), ..RecoveredState::default() }
}

/// Returns a checker for three nodes with empty logs.
fn checker() -> Checker {
    let nodes: Vec<NodeId> = (1..=3).map(node).collect();
    let initial = Configuration::of(nodes.iter().copied());
    let mut checker = Checker::new(&nodes, &initial, LeaderGuarantee::PerTerm, false);
    for node in nodes {
        checker.check_recovery(node, &recovered(Ballot::ZERO, &[]), 0);
    }
    assert_eq!(checker.violations(), []);
    checker
}

/// Reports an append as issued and durable.
fn write(checker: &mut Checker, at: u64, op: u64, entries: &[Entry]) {
    checker.record_issued_write(node(at), Op(op), &[Record::Append(entries.to_vec())]);
    checker.record_durable_writes(node(at), Op(op));
}

fn violated(checker: &Checker) -> Vec<Invariant> {
    checker.violations().iter().map(|violation| violation.invariant).collect()
}

#[test]
fn two_leaders_of_one_term() {
    let mut checker = checker();
    elect(&mut checker, 1, 1);
    elect(&mut checker, 2, 2);
    assert_eq!(violated(&checker), []);
    elect(&mut checker, 3, 2);
    assert_eq!(violated(&checker), [Invariant::ElectionSafety]);
}

#[test]
fn a_leader_that_overwrites() {
    let mut checker = checker();
    write(&mut checker, 1, 1, &[entry(id(1, 2, 1), "a")]);
    elect(&mut checker, 1, 3);
    write(&mut checker, 1, 2, &[entry(id(3, 1, 2), "b")]);
    assert_eq!(violated(&checker), []);
    write(&mut checker, 1, 3, &[entry(id(3, 1, 1), "c")]);
    assert_eq!(violated(&checker), [Invariant::LeaderAppendOnly]);
}

#[test]
fn an_entry_with_different_predecessors_or_payloads() {
    let mut checker = checker();
    write(&mut checker, 1, 1, &[entry(id(1, 1, 1), "a"), entry(id(2, 2, 2), "b")]);
    write(&mut checker, 2, 1, &[entry(id(1, 1, 1), "a"), entry(id(2, 2, 2), "other")]);
    assert_eq!(violated(&checker), [Invariant::LogMatching]);
    write(&mut checker, 3, 1, &[entry(id(2, 2, 1), "x"), entry(id(2, 2, 2), "b")]);
    assert_eq!(violated(&checker), [Invariant::LogMatching; 2]);
}

#[test]
fn a_commit_that_is_not_durable_on_a_majority() {
    let mut checker = checker();
    let entries = [entry(id(1, 1, 1), "a")];
    write(&mut checker, 1, 1, &entries);
    checker.record_issued_write(node(2), Op(1), &[Record::Append(entries.to_vec())]);
    checker
        .check_commit_and_configuration(node(1), &status(Role::Leader, Ballot::new(1, node(1)), 1));
    assert_eq!(violated(&checker), [Invariant::Durability]);

    checker.record_durable_writes(node(2), Op(1));
    write(&mut checker, 2, 2, &[entry(id(2, 3, 1), "b")]);
    assert_eq!(violated(&checker), [Invariant::Durability; 2]);
}

#[test]
fn a_copy_may_be_overwritten_as_long_as_others_are_enough() {
    let mut checker = checker();
    let entries = [entry(id(1, 1, 1), "a")];
    for node in 1..=3 {
        write(&mut checker, node, 1, &entries);
    }
    checker
        .check_commit_and_configuration(node(1), &status(Role::Leader, Ballot::new(1, node(1)), 1));
    write(&mut checker, 2, 2, &[entry(id(2, 3, 1), "b")]);
    assert_eq!(violated(&checker), []);
    write(&mut checker, 3, 2, &[entry(id(2, 3, 1), "b")]);
    assert_eq!(violated(&checker), [Invariant::Durability]);
}

#[test]
fn a_leader_without_a_committed_entry() {
    let mut checker = checker();
    for at in [1, 2] {
        write(&mut checker, at, 1, &[entry(id(1, 1, 1), "a")]);
    }
    checker
        .check_commit_and_configuration(node(1), &status(Role::Leader, Ballot::new(1, node(1)), 1));
    elect(&mut checker, 2, 2);
    assert_eq!(violated(&checker), []);
    elect(&mut checker, 3, 3);
    assert_eq!(violated(&checker), [Invariant::LeaderCompleteness]);
}

#[test]
fn a_commit_that_an_electable_node_lacks() {
    let mut checker = checker();
    checker.is_strict = true;
    // Figure 8 of the Raft paper: an entry of term 2 on a majority, and a log that ends in term 3.
    for at in [1, 2] {
        write(&mut checker, at, 1, &[entry(id(2, 1, 1), "a")]);
    }
    write(&mut checker, 3, 1, &[entry(id(3, 3, 1), "b")]);
    let promise = Ballot::new(4, node(1));
    checker.record_issued_write(node(1), Op(2), &[Record::Promise(promise)]);
    checker.check_commit_and_configuration(node(1), &status(Role::Leader, promise, 1));
    assert_eq!(violated(&checker), [Invariant::LeaderCompleteness]);
}

#[test]
fn different_commands_or_states_at_one_index() {
    let mut checker = checker();
    checker.check_applied(node(1), &entry(id(1, 1, 1), "a"), 77);
    checker.check_applied(node(2), &entry(id(1, 1, 1), "a"), 77);
    assert_eq!(violated(&checker), []);
    checker.check_applied(node(3), &entry(id(1, 1, 1), "b"), 77);
    checker.check_applied(node(1), &entry(id(1, 1, 2), "c"), 78);
    checker.check_applied(node(2), &entry(id(1, 1, 2), "c"), 79);
    assert_eq!(violated(&checker), [Invariant::StateMachineSafety, Invariant::EqualState]);
    checker.check_installed_snapshot(node(3), id(1, 1, 2), 80);
    assert_eq!(violated(&checker).last(), Some(&Invariant::EqualState));
}

#[test]
fn a_promise_or_index_that_goes_back_or_skips() {
    let mut checker = checker();
    report(&mut checker, node(1), &status(Role::Follower, Ballot::new(2, node(3)), 0));
    report(&mut checker, node(1), &status(Role::Follower, Ballot::new(2, node(2)), 0));
    assert_eq!(violated(&checker), [Invariant::Monotonic]);
    checker.check_commit_and_configuration(node(1), &status(Role::Follower, Ballot::ZERO, 2));
    checker.check_commit_and_configuration(node(1), &status(Role::Follower, Ballot::ZERO, 1));
    assert_eq!(violated(&checker), [Invariant::Monotonic; 2]);
    checker.check_applied(node(2), &entry(id(1, 1, 2), "a"), 1);
    assert!(violated(&checker)[2..].contains(&Invariant::Monotonic));
}

#[test]
fn recovery_must_yield_the_durable_writes_plus_a_prefix_of_the_rest() {
    let promise = Ballot::new(2, node(1));
    let first = entry(id(1, 1, 1), "a");
    let second = entry(id(1, 1, 2), "b");
    let prepared = || {
        let mut checker = checker();
        write(&mut checker, 1, 1, std::slice::from_ref(&first));
        checker.record_issued_write(node(1), Op(2), &[Record::Append(vec![second.clone()])]);
        checker.record_issued_write(node(1), Op(3), &[Record::Promise(promise)]);
        checker.record_crash(node(1));
        checker
    };
    let both = [first.clone(), second.clone()];
    let other = [first.clone(), entry(id(1, 1, 2), "other")];
    for (name, promise, entries, fits) in [
        ("the durable writes", Ballot::ZERO, &both[..1], true),
        ("one write more", Ballot::ZERO, &both[..], true),
        ("all", promise, &both[..], true),
        ("less than was durable", Ballot::ZERO, &[][..], false),
        ("a later write without an earlier one", promise, &both[..1], false),
        ("something else", Ballot::ZERO, &other[..], false),
    ] {
        let mut checker = prepared();
        checker.check_recovery(node(1), &recovered(promise, entries), 0);
        let expected: &[Invariant] = if fits { &[] } else { &[Invariant::Recovery] };
        assert_eq!(violated(&checker), expected, "{name}");
    }
}

#[test]
fn a_durable_snapshot_that_is_not_recovered() {
    let mut checker = checker();
    checker.record_snapshot(node(1), id(1, 1, 5));
    checker.record_crash(node(1));
    checker.check_recovery(node(1), &recovered(Ballot::ZERO, &[]), 0);
    assert_eq!(violated(&checker), [Invariant::Recovery]);
}

#[test]
fn a_proposal_with_two_outcomes() {
    let mut checker = checker();
    checker.record_applied_proposal(node(1), ProposalId(7), Index(3));
    checker.record_applied_proposal(node(1), ProposalId(7), Index(3));
    checker.record_refused_proposal(node(1), ProposalId(8));
    assert_eq!(violated(&checker), []);
    checker.record_applied_proposal(node(1), ProposalId(7), Index(4));
    checker.record_applied_proposal(node(1), ProposalId(8), Index(5));
    assert_eq!(violated(&checker), [Invariant::ProposalOutcome; 2]);
}

/// Returns the configuration of these voters after applying `changes` in one step.
fn members(voters: impl IntoIterator<Item = u64>, changes: &[Change]) -> Configuration {
    let before = Configuration::of(voters.into_iter().map(node));
    if changes.is_empty() { before } else { before.changed(changes).expect("the change is valid") }
}

fn add(number: u64) -> Change {
    Change::AddVoter { node: node(number), metadata: Arc::default() }
}

fn remove(number: u64) -> Change {
    Change::Remove { node: node(number) }
}

fn configuration_entry(id: LogId, configuration: &Configuration) -> Entry {
    Entry { id, payload: Payload::Configuration(configuration.clone().into()) }
}

fn with_configuration(status: Status, configuration: &Configuration) -> Status {
    Status { configuration: configuration.clone().into(), ..status }
}

/// Returns a checker for five nodes, of which three are initial members. Node 1 leads term 1.
fn checker_of_five() -> Checker {
    let nodes: Vec<NodeId> = (1..=5).map(node).collect();
    let mut checker = Checker::new(&nodes, &members(1..=3, &[]), LeaderGuarantee::PerTerm, false);
    for node in nodes {
        checker.check_recovery(node, &recovered(Ballot::ZERO, &[]), 0);
    }
    elect(&mut checker, 1, 1);
    assert_eq!(checker.violations(), []);
    checker
}

#[test]
fn consecutive_configurations_with_disjoint_quorums() {
    let mut checker = checker_of_five();
    let joint = members(1..=3, &[remove(1), add(4)]);
    write(&mut checker, 1, 1, &[configuration_entry(id(1, 1, 1), &joint)]);
    assert_eq!(violated(&checker), []);
    write(&mut checker, 2, 1, &[configuration_entry(id(2, 2, 1), &joint.leave_joint())]);
    assert_eq!(violated(&checker), [Invariant::Membership]);
}

#[test]
fn a_change_before_the_last_one_is_committed() {
    for (holders, expected) in [(2, &[][..]), (1, &[Invariant::Membership][..])] {
        let mut checker = checker_of_five();
        let lead = Ballot::new(1, node(1));
        let joint = members(1..=3, &[add(4)]);
        for at in 1..=holders {
            write(&mut checker, at, 1, &[configuration_entry(id(1, 1, 1), &joint)]);
        }
        checker.check_commit_and_configuration(
            node(1),
            &with_configuration(status(Role::Leader, lead, 0), &joint),
        );
        let settled = joint.leave_joint();
        write(&mut checker, 1, 2, &[configuration_entry(id(1, 1, 2), &settled)]);
        let commit = u64::from(holders == 2);
        checker.check_commit_and_configuration(
            node(1),
            &with_configuration(status(Role::Leader, lead, commit), &settled),
        );
        // Durability would need three of the four new voters, which this test ignores.
        let found: Vec<Invariant> =
            violated(&checker).into_iter().filter(|it| *it != Invariant::Durability).collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn a_commit_that_only_learners_or_one_set_of_voters_hold() {
    let learner = Change::AddLearner { node: node(4), metadata: Arc::default() };
    for changes in [&[learner][..], &[remove(1), remove(2), remove(3), add(4), add(5)]] {
        let mut checker = checker_of_five();
        let next = members(1..=3, changes);
        for at in [1, 4, 5] {
            write(&mut checker, at, 1, &[configuration_entry(id(1, 1, 1), &next)]);
        }
        let status = status(Role::Leader, Ballot::new(1, node(1)), 1);
        checker.check_commit_and_configuration(node(1), &with_configuration(status, &next));
        assert_eq!(violated(&checker), [Invariant::Durability]);
    }
}

#[test]
fn a_node_whose_configuration_differs_from_its_log() {
    let mut checker = checker_of_five();
    let follows = status(Role::Follower, Ballot::ZERO, 0);
    let waits = with_configuration(follows.clone(), &Configuration::default());
    checker.check_commit_and_configuration(node(2), &follows);
    checker.check_commit_and_configuration(node(4), &waits);
    assert_eq!(violated(&checker), []);
    checker.check_commit_and_configuration(node(2), &waits);
    assert_eq!(violated(&checker), [Invariant::Membership]);
}

#[test]
fn a_leader_that_is_no_voter_or_was_not_voted_for() {
    let mut checker = checker_of_five();
    checker.is_strict = true;
    let vote = [Record::Promise(Ballot::new(2, node(2)))];
    for at in [2, 4, 5] {
        checker.record_issued_write(node(at), Op(1), &vote);
        checker.record_durable_writes(node(at), Op(1));
    }
    let leads = |leader| status(Role::Leader, Ballot::new(2, node(leader)), 0);
    checker.check_role_and_promise(node(2), &leads(2), Time::ZERO, Time::ZERO);
    assert_eq!(violated(&checker), [Invariant::Quorum], "4 and 5 are not members");

    let mut checker = checker_of_five();
    checker.check_role_and_promise(node(4), &leads(4), Time::ZERO, Time::ZERO);
    assert_eq!(violated(&checker), [Invariant::Membership]);
}

#[test]
fn a_removed_node_that_comes_back_or_commits_a_command() {
    let mut checker = checker_of_five();
    let lead = Ballot::new(1, node(1));
    let joint = members(1..=3, &[remove(1)]);
    let settled = joint.leave_joint();
    for (index, configuration) in [(1, &joint), (2, &settled)] {
        let entry = configuration_entry(id(1, 1, index), configuration);
        for at in 1..=3 {
            write(&mut checker, at, index, std::slice::from_ref(&entry));
        }
        let status = with_configuration(status(Role::Leader, lead, index), configuration);
        checker.check_commit_and_configuration(node(1), &status);
    }
    assert_eq!(violated(&checker), []);
    let opening = Entry { id: id(1, 1, 3), payload: Payload::Noop };
    for (index, entry) in [(3, opening), (4, entry(id(1, 1, 4), "a"))] {
        assert_eq!(violated(&checker), []);
        for at in 1..=3 {
            write(&mut checker, at, index, std::slice::from_ref(&entry));
        }
        checker.check_commit_and_configuration(
            node(1),
            &with_configuration(status(Role::Leader, lead, index), &settled),
        );
    }
    assert_eq!(violated(&checker), [Invariant::Membership], "only the command is reported");

    let back = members(1..=3, &[]);
    write(&mut checker, 2, 5, &[configuration_entry(id(2, 2, 5), &back)]);
    assert_eq!(violated(&checker), [Invariant::Membership; 2]);
}

#[test]
fn an_election_during_another_leaders_read_lease() {
    let mut checker = Checker { is_strict: true, ..checker() };
    let lease_until = Time::from_nanos(5);
    let leads = |number| status(Role::Leader, Ballot::new(number, node(number)), 0);
    checker.check_role_and_promise(node(1), &leads(1), Time::from_nanos(1), lease_until);
    checker.check_role_and_promise(node(2), &leads(2), Time::from_nanos(4), Time::ZERO);
    assert!(violated(&checker).contains(&Invariant::ReadLease));

    let mut checker = Checker { is_strict: true, ..self::checker() };
    checker.check_role_and_promise(node(1), &leads(1), Time::from_nanos(1), lease_until);
    checker.check_role_and_promise(node(2), &leads(2), lease_until, Time::ZERO);
    assert!(!violated(&checker).contains(&Invariant::ReadLease));
}
