//! Tests of membership changes, joint quorums and the encoding.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::*;
use crate::Random;
use crate::codec::{Reader, Writer};

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

fn of(voters: impl IntoIterator<Item = u64>) -> Configuration {
    Configuration::of(voters.into_iter().map(node))
}

fn add_voter(number: u64) -> Change {
    Change::AddVoter { node: node(number), metadata: Arc::default() }
}

fn add_learner(number: u64) -> Change {
    Change::AddLearner { node: node(number), metadata: Arc::default() }
}

fn add_witness(number: u64) -> Change {
    Change::AddWitness { node: node(number), metadata: Arc::default() }
}

fn remove(number: u64) -> Change {
    Change::Remove { node: node(number) }
}

fn promote(number: u64) -> Change {
    Change::Promote { node: node(number) }
}

fn set_metadata(number: u64, bytes: usize) -> Change {
    Change::SetMetadata { node: node(number), metadata: alloc::vec![7; bytes].into() }
}

#[test]
fn only_a_change_of_voters_needs_a_joint_step() {
    for (changes, first, then) in [
        (&[add_voter(4)][..], "n1 n2 n3 => n1 n2 n3 n4", "n1 n2 n3 n4"),
        (&[remove(1)], "n1 n2 n3 => n2 n3", "n2 n3 -n1"),
        (&[remove(1), add_voter(4)], "n1 n2 n3 => n2 n3 n4", "n2 n3 n4 -n1"),
        (&[add_learner(4)], "n1 n2 n3 +n4", "n1 n2 n3 +n4"),
        (&[add_learner(4), promote(4)], "n1 n2 n3 => n1 n2 n3 n4", "n1 n2 n3 n4"),
        (&[add_learner(4), remove(4)], "n1 n2 n3 -n4", "n1 n2 n3 -n4"),
        (&[add_voter(4), remove(4)], "n1 n2 n3 -n4", "n1 n2 n3 -n4"),
        (&[set_metadata(2, 9)], "n1 n2 n3", "n1 n2 n3"),
    ] {
        let changed = of([1, 2, 3]).changed(changes).expect("a valid change");
        assert_eq!(changed.to_string(), first);
        assert_eq!(changed.leave_joint().to_string(), then);
    }
}

#[test]
fn invalid_changes_return_the_matching_error() {
    let before = of([1, 2, 3]).changed(&[add_learner(4), add_learner(5), remove(5)]);
    let before = before.expect("a valid change");
    for (changes, why) in [
        (&[][..], InvalidChange::Nothing),
        (&[add_voter(1)], InvalidChange::AlreadyMember(node(1))),
        (&[add_learner(4)], InvalidChange::AlreadyMember(node(4))),
        (&[add_learner(5)], InvalidChange::WasRemoved(node(5))),
        (&[remove(4), add_voter(4)], InvalidChange::WasRemoved(node(4))),
        (&[remove(5)], InvalidChange::NotAMember(node(5))),
        (&[remove(1), remove(1)], InvalidChange::NotAMember(node(1))),
        (&[promote(1)], InvalidChange::NotALearner(node(1))),
        (&[promote(9)], InvalidChange::NotAMember(node(9))),
        (&[set_metadata(9, 1)], InvalidChange::NotAMember(node(9))),
        (&[set_metadata(1, 4097)], InvalidChange::MetadataTooLong(node(1))),
        (&[remove(1), remove(2), remove(3)], InvalidChange::NoVoters),
    ] {
        assert_eq!(before.changed(changes), Err(why), "{changes:?}");
    }
    let many: Vec<Change> = (10..80).map(add_learner).collect();
    assert_eq!(before.changed(&many), Err(InvalidChange::TooManyMembers));
}

#[test]
fn there_is_one_witness_and_it_joins_and_leaves_like_others() {
    let pair = of([1, 2]);
    let with = pair.changed(&[add_witness(3)]).expect("a valid change");
    assert_eq!(with.to_string(), "n1 n2 +n3 witness=n3");
    let votes = with.changed(&[promote(3)]).expect("a valid change").leave_joint();
    assert_eq!(votes.to_string(), "n1 n2 n3 witness=n3");
    for (before, changes, why) in [
        (&pair, &[add_witness(3), promote(3)][..], InvalidChange::NotALearner(node(3))),
        (&votes, &[add_witness(4)], InvalidChange::SecondWitness(node(3))),
        (&votes, &[remove(3), add_witness(4)], InvalidChange::SecondWitness(node(3))),
        (&votes, &[remove(1), remove(2)], InvalidChange::NoVoters),
    ] {
        assert_eq!(before.changed(changes), Err(why), "{before}: {changes:?}");
    }
    let without = votes.changed(&[remove(3)]).expect("a valid change");
    assert!(without.is_witness(node(3)), "it counts among the outgoing voters");
    assert_eq!(without.leave_joint().to_string(), "n1 n2 -n3");
    assert_eq!(with.changed(&[remove(3)]).map(|next| next.witness()), Ok(None));
}

#[test]
fn consecutive_configurations_have_no_disjoint_quorums() {
    // Try every change of voters among five nodes, with every write quorum. Consecutive
    // configurations must have no disjoint quorums.
    let sets = || (1..32_u64).map(|mask| (1..=5).filter(move |n| mask >> (n - 1) & 1 == 1));
    let pairs = || sets().flat_map(|before| sets().map(move |after| (before.clone(), after)));
    for (write, (before, after)) in
        (0..=5).flat_map(|write| pairs().map(move |pair| (NonZero::new(write), pair)))
    {
        let leaving = before.clone().filter(|node| !after.clone().any(|n| n == *node));
        let joining = after.clone().filter(|node| !before.clone().any(|n| n == *node));
        let changes: Vec<Change> = leaving.map(remove).chain(joining.map(add_voter)).collect();
        let before = of(before).with_write_quorum(write);
        let Ok(joint) = before.changed(&changes) else { continue };
        for (one, other) in [(before, &joint), (joint.leave_joint(), &joint)] {
            for mask in 0..32_u64 {
                let holds = |n: NodeId| mask >> (n.number() - 1) & 1 == 1;
                let others = |n: NodeId| !holds(n);
                let apart = (one.is_phase_one_quorum(&holds)
                    && (other.is_phase_two_quorum(&others) || other.is_phase_one_quorum(&others)))
                    || (one.is_phase_two_quorum(&holds) && other.is_phase_one_quorum(&others));
                assert!(!apart, "{one} and {other}, by {mask:b}");
            }
        }
    }
}

#[test]
fn the_encoding_without_a_write_quorum_is_decoded() {
    let bytes = [&[0, 1, 0, 0, 0][..], &7_u64.to_le_bytes(), &[1, 0, 0, 0, 0], &[0; 4]];
    let decoded = Configuration::decode(&mut Reader::new(&bytes.concat()));
    assert_eq!(decoded, Ok(of([7])));
}

#[test]
fn a_joint_quorum_reaches_the_minimum_of_both_sets() {
    let joint = of([1, 2, 3]).changed(&[remove(1), remove(2), add_voter(4), add_voter(5)]);
    let joint = joint.expect("a valid change");
    let mut random = Random::new(1);
    for _ in 0..1_000 {
        let values: Vec<u64> = (0..6).map(|_| random.below(6)).collect();
        let value = |n: NodeId| values[n.number() as usize];
        let expected =
            (0..6).rev().find(|least| joint.is_phase_two_quorum(&|n| value(n) >= *least));
        assert_eq!(joint.quorum_value(value), expected);
    }
}

#[test]
fn configurations_round_trip_and_the_encoding_is_canonical() {
    let plain = of([1, 2, 3]).changed(&[add_learner(9), set_metadata(2, 40), add_learner(7)]);
    let plain = plain.and_then(|c| c.changed(&[remove(7)])).expect("a valid change");
    let joint = plain.changed(&[remove(1), add_voter(4)]).expect("a valid change");
    let flexible = of([1, 2, 3, 4, 5]).with_write_quorum(NonZero::new(2));
    let flexible_joint = flexible.changed(&[remove(1)]).expect("a valid change");
    assert_eq!(flexible_joint.to_string(), "n1 n2 n3 n4 n5 => n2 n3 n4 n5 write=2");
    let witness = plain.changed(&[add_witness(11)]).expect("a valid change");
    let witness = witness.changed(&[promote(11)]).expect("a valid change");
    let mut random = Random::new(1);
    for configuration in [plain, joint, flexible, flexible_joint, witness] {
        let mut bytes = Vec::new();
        configuration.encode(&mut Writer(&mut bytes));
        let mut reader = Reader::new(&bytes);
        assert_eq!(Configuration::decode(&mut reader).as_ref(), Ok(&configuration));
        assert_eq!(reader.finish(), Ok(()));
        for cut in 0..bytes.len() {
            assert!(Configuration::decode(&mut Reader::new(&bytes[..cut])).is_err(), "{cut}");
        }
        for _ in 0..2_000 {
            let mut damaged = bytes.clone();
            let at = random.below(damaged.len() as u64) as usize;
            damaged[at] = random.next_u64() as u8;
            if let Ok(other) = Configuration::decode(&mut Reader::new(&damaged)) {
                let mut again = Vec::new();
                other.encode(&mut Writer(&mut again));
                assert!(damaged.starts_with(&again), "{}", format!("{other}"));
            }
        }
    }
}
