//! The simulator finds the mistakes of a user's machine.

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, LinkedList};
use std::time::{Duration, SystemTime};

use althing_replication::{Context, Snapshot, StateMachine, digest};
use althing_sim::machine::{Failure, Report, simulate};
use serde::{Deserialize, Serialize, Serializer};

althing_sim::move_real_clock!();

/// A cache with one of several mistakes, or with none.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Cache<const MISTAKE: char> {
    entries: HashMap<u64, HashSet<u64>>,
    #[serde(skip)]
    hits: u64,
    last: Option<Option<u64>>,
    line: imbl::Vector<u64>,
    hidden_line: HiddenLine,
    ends: BTreeMap<u64, SystemTime>,
}

/// Its digest cannot see the order.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct HiddenLine(imbl::Vector<u64>);

impl<const MISTAKE: char> StateMachine for Cache<MISTAKE> {
    type Command = (u64, u64);
    type Output = Option<u64>;

    fn apply_with(&mut self, (key, value): (u64, u64), context: Context) -> Option<u64> {
        self.entries.entry(key).or_default().insert(value);
        let any = self.entries.keys().next().copied();
        self.ends.insert(key, context.time + Duration::from_secs(3600));
        match MISTAKE {
            'c' => self.ends.retain(|_, end| *end > SystemTime::now()),
            'l' => self.line = self.entries.keys().copied().collect(),
            'h' => self.hidden_line.0 = self.entries.keys().copied().collect(),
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
        (run::<'l'>(), "its state differs"),
        (run::<'h'>(), "a late node"),
        (run::<'c'>(), "a late node"),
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
fn a_stored_digest_never_changes() {
    let value = (vec![1], BTreeMap::from([(1, "a"), (2, "b")]), LinkedList::from([1, 2]));
    assert_eq!(digest(&value).ok(), Some(9_985_000_445_481_666_177));
}

/// Collections whose types serde does not show.
#[derive(Deserialize, Serialize)]
struct Disguised {
    #[serde(serialize_with = "one_by_one")]
    listed: HashSet<u64>,
    #[serde(flatten)]
    rest: HashMap<String, u64>,
}

fn one_by_one<S: Serializer>(set: &HashSet<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    use serde::ser::SerializeSeq as _;
    let mut list = serializer.serialize_seq(Some(set.len()))?;
    set.iter().try_for_each(|item| list.serialize_element(item))?;
    list.end()
}

#[derive(Deserialize)]
struct Table<V>(HashMap<u64, V>);

impl<V: Serialize> Serialize for Table<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap as _;
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        self.0.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

#[test]
fn a_comparison_sees_order_unless_a_collection_has_none() {
    fn sees_order<T: Snapshot>(collect: impl Fn(Vec<u64>) -> T) -> bool {
        let [up, down] = [(0..50).collect(), (0..50).rev().collect()].map(collect);
        up.digest().expect("it is serde") != down.digest().expect("it is serde")
    }

    assert!(sees_order(imbl::Vector::<u64>::from_iter));
    assert!(sees_order(LinkedList::from_iter));
    assert!(sees_order(|all| imbl::Vector::<_>::from_iter(
        all.iter().map(|it| HashSet::from([*it]))
    )));

    assert!(!sees_order(HashSet::<u64>::from_iter));
    assert!(!sees_order(BinaryHeap::from_iter));
    assert!(!sees_order(|all| Table(all.into_iter().zip([0; 50]).collect())));
    assert!(!sees_order(|all| Box::new(imbl::HashSet::<u64>::from_iter(all))));
    assert!(!sees_order(|all| vec![imbl::HashMap::<_, _>::from_iter(
        all.iter().map(|it| (*it, 0))
    )]));
    assert!(!sees_order(|all| Disguised {
        rest: all.iter().map(|it| (it.to_string(), 0)).collect(),
        listed: all.into_iter().collect(),
    }));
}

#[test]
fn the_example_sessions_expire_within_sixty_lines() {
    assert!(include_str!("../examples/sessions.rs").lines().count() <= 60);
    let output = std::process::Command::new(althing_testbed::example("sessions")).output();
    let output = output.expect("it starts");
    assert!(output.stdout.ends_with(b"it has expired\n"), "{output:?}");
}

#[test]
fn the_example_bank_adds_up() {
    let output = std::process::Command::new(althing_testbed::example("replicated_bank")).output();
    let output = output.expect("it starts");
    assert!(output.stdout.ends_with(b"after 300 it adds up: true\n"), "{output:?}");
}
