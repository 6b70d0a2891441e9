//! A breadth-first search for the model checks of consensus and atomic commit.
//!
//! Stateright's own search queues whole states, which takes tens of gigabytes in a soak. This one
//! queues the path to a state, and replays it.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher as _};

use rapidhash::quality::RapidHasher;
use stateright::{Expectation, Model, Property};

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Explored {
    pub(crate) unique_states: usize,
    /// The `always` properties that a state violates, and the `sometimes` ones that a state meets.
    pub(crate) discoveries: BTreeSet<&'static str>,
}

/// Explores until a property is violated, or `states_max` states were generated, repeats included.
pub(crate) fn breadth_first<M: Model<State: Hash>>(model: &M, states_max: usize) -> Explored {
    let properties = model.properties();
    let mut explored = Explored::default();
    let mut seen = BTreeSet::new();
    let mut generated = 0;
    let mut cursor = Cursor { model, path: Path::new(), states: Vec::new() };
    let mut queue = VecDeque::from([Path::new()]);
    while generated < states_max
        && let Some(path) = queue.pop_front()
    {
        cursor.move_to(&path);
        for (choice, state) in cursor.successors() {
            generated += 1;
            if !seen.insert(fingerprint(&state)) {
                continue;
            }
            let choice = u8::try_from(choice).expect("a state has at most 256 actions");
            let longer = [&path[..], &[choice]].concat();
            if !explored.check(model, &properties, &state) {
                println!("a property is violated after the choices {longer:?}");
                return explored;
            }
            queue.push_back(longer);
        }
    }
    explored
}

pub(crate) fn fingerprint(value: &impl Hash) -> u64 {
    let mut hasher = RapidHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Explored {
    /// Records a new state. Returns whether it violates no property.
    fn check<M: Model>(&mut self, model: &M, properties: &[Property<M>], state: &M::State) -> bool {
        self.unique_states += 1;
        let mut is_safe = true;
        for Property { name, expectation, condition } in properties {
            match expectation {
                _ if self.discoveries.contains(name) => continue,
                Expectation::Always if !condition(model, state) => is_safe = false,
                Expectation::Sometimes if condition(model, state) => {}
                Expectation::Always | Expectation::Sometimes => continue,
                Expectation::Eventually => panic!("this search cannot check liveness: {name}"),
            }
            self.discoveries.insert(name);
        }
        is_safe
    }
}

/// The position of an initial state, and then of each action that is taken.
type Path = Vec<u8>;

/// The states along one path. Neighbours in the queue share most of them.
struct Cursor<'a, M: Model> {
    model: &'a M,
    path: Path,
    states: Vec<M::State>,
}

impl<M: Model> Cursor<'_, M> {
    fn move_to(&mut self, path: &Path) {
        let shared = self.path.iter().zip(path).take_while(|(old, new)| old == new).count();
        self.path.clone_from(path);
        self.states.truncate(shared);
        for choice in path[shared..].iter().copied().map(usize::from) {
            let next = match self.states.last() {
                Some(last) => self.model.next_state(last, self.actions(last).swap_remove(choice)),
                None => self.model.init_states().into_iter().nth(choice),
            };
            self.states.push(next.expect("the model is deterministic"));
        }
    }

    /// Returns the states that follow the path, each with the choice that leads to it.
    fn successors(&self) -> Vec<(usize, M::State)> {
        let Some(last) = self.states.last() else {
            return self.model.init_states().into_iter().enumerate().collect();
        };
        let take = |(choice, action)| Some((choice, self.model.next_state(last, action)?));
        self.actions(last).into_iter().enumerate().filter_map(take).collect()
    }

    fn actions(&self, state: &M::State) -> Vec<M::Action> {
        let mut actions = Vec::new();
        self.model.actions(state, &mut actions);
        actions
    }
}
