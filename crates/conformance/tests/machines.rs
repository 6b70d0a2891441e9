//! The simulator finds the mistakes of a user's machine.

use std::collections::{HashMap, HashSet};

use althing_replication::{StateMachine, digest};
use althing_sim::machine::{Failure, Report, simulate};

/// A cache with one of several mistakes, or with none.
#[derive(Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Cache<const MISTAKE: char> {
    entries: HashMap<u64, HashSet<u64>>,
    #[serde(skip)]
    hits: u64,
    last: Option<Option<u64>>,
}

impl<const MISTAKE: char> StateMachine for Cache<MISTAKE> {
    type Command = (u64, u64);
    type Output = Option<u64>;

    fn apply(&mut self, (key, value): (u64, u64)) -> Option<u64> {
        self.entries.entry(key).or_default().insert(value);
        let any = self.entries.keys().next().copied();
        match MISTAKE {
            'e' if self.entries.len() > 4 => _ = self.entries.remove(&any?),
            'o' => return any,
            'f' => self.hits += 1,
            'n' => self.last = Some(None),
            'p' => assert_ne!(key, value, "they are equal"),
            'i' => self.entries.clear(),
            _ => {}
        }
        None
    }
}

fn run<const MISTAKE: char>() -> Result<Report, Failure> {
    let invariant = |it: &Cache<MISTAKE>| !it.entries.is_empty();
    simulate(7..17, |random, _| (random.below(8), random.below(8)), invariant)
}

#[test]
fn a_right_machine_passes_under_faults() {
    let report = run::<' '>().expect("it may hold maps and sets");
    assert!(report.commands > 0 && report.restarts > 0 && report.snapshots_installed > 0);
}

#[test]
fn each_mistake_is_found_with_its_seed() {
    for (found, part) in [
        (run::<'e'>(), "its state differs"),
        (run::<'o'>(), "has returned"),
        (run::<'f'>(), "the snapshot loses"),
        (run::<'n'>(), "stored as `None`"),
        (run::<'p'>(), "they are equal"),
        (run::<'i'>(), "the invariant"),
    ] {
        let failure = found.expect_err(part);
        let text = failure.to_string();
        println!("{text}");
        assert!(text.starts_with(&format!("seed {}: ", failure.seed)) && text.contains(part));
    }
}

#[test]
fn a_digest_follows_the_order_of_a_list_and_the_keys_of_a_map() {
    assert_ne!(digest(&vec![1, 2]).ok(), digest(&vec![2, 1]).ok());
    let of_map = |pairs| digest(&HashMap::from(pairs)).ok();
    assert_ne!(of_map([(1, 3), (2, 4)]), of_map([(1, 4), (2, 3)]));
}

#[test]
fn the_example_bank_adds_up() {
    let output = std::process::Command::new(althing_testbed::example("replicated_bank")).output();
    let output = output.expect("it starts");
    assert!(output.stdout.ends_with(b"after 300 it adds up: true\n"), "{output:?}");
}
