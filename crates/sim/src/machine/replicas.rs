//! The machines of one run, and the checks after each of their steps.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;

use althing_core::{Index, NodeId, Random};
use althing_state_machine::{Record, State, StateMachine, digest, encode};

use super::Step;

/// The longest text of a value in a message, in bytes.
const SHOWN_MAX: usize = 600;
const CAUSES: &str = "`apply` depends on a HashMap's order, a clock, or a field that is not saved";

pub(super) struct Replicas<M> {
    random: Random,
    states: BTreeMap<NodeId, State<M>>,
    /// The record of each command, and its text.
    commands: BTreeMap<Index, (Vec<u8>, String)>,
    /// What the first node got from each command.
    results: BTreeMap<Index, Applied>,
    snapshots: BTreeMap<Index, Vec<u8>>,
}

#[derive(Clone)]
struct Applied {
    node: NodeId,
    state: u64,
    output: Option<u64>,
    shown_output: String,
}

impl<M: StateMachine<Command: Debug, Output: Debug> + PartialEq + Debug> Replicas<M> {
    pub(super) const fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            states: BTreeMap::new(),
            commands: BTreeMap::new(),
            results: BTreeMap::new(),
            snapshots: BTreeMap::new(),
        }
    }

    pub(super) fn command_count(&self) -> u64 {
        self.commands.len() as u64
    }

    pub(super) fn take(
        &mut self,
        node: NodeId,
        step: Step,
        command: impl FnOnce(&mut Random, &M) -> M::Command,
        invariant: impl Fn(&M) -> bool,
    ) -> Result<(), String> {
        match step {
            Step::Start(Index::ZERO) => _ = self.states.insert(node, State::default()),
            Step::Start(index) | Step::Install(index) => {
                self.states.insert(node, load(&self.snapshots[&index])?);
            }
            Step::Save(index) => _ = self.snapshots.insert(index, save(&self.states[&node])?),
            Step::Apply(index) => {
                if let Entry::Vacant(entry) = self.commands.entry(index) {
                    let command = command(&mut self.random, &self.states[&node].machine);
                    let text = show(&command);
                    let (bytes, _) = encode(&command)
                        .map_err(|error| format!("cannot store the command {text}: {error}"))?;
                    Record::Command(None, &bytes).encode(&mut entry.insert((Vec::new(), text)).0);
                }
                self.apply(node, index, invariant).map_err(|cause| {
                    let state = show(&self.states[&node].machine);
                    format!("{cause}\ncommand: {}\nstate:   {state}", self.commands[&index].1)
                })?;
            }
        }
        Ok(())
    }

    fn apply(
        &mut self,
        node: NodeId,
        index: Index,
        invariant: impl Fn(&M) -> bool,
    ) -> Result<(), String> {
        let state = self.states.get_mut(&node).expect("it has started");
        let output = state.apply(&self.commands[&index].0).map_err(|fault| fault.to_string())?;
        let output = output.and_then(Result::ok).expect("a command without an ID has an output");
        let own = Applied {
            node,
            state: state.machine.digest().map_err(|error| error.to_string())?,
            output: digest(&output).ok(),
            shown_output: show(&output),
        };
        let first = self.results.entry(index).or_insert_with(|| own.clone());
        let Applied { node: other, shown_output: theirs, .. } = first;
        if own.output != first.output {
            let ours = own.shown_output;
            return Err(format!("it returns {ours}, but {other} has returned {theirs}; {CAUSES}"));
        }
        if own.state != first.state {
            return Err(format!("its state differs from the one that {other} had; {CAUSES}"));
        }
        if invariant(&state.machine) { Ok(()) } else { Err("the invariant does not hold".into()) }
    }
}

fn save<M: StateMachine + PartialEq + Debug>(state: &State<M>) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let copy = state.machine.copy();
    let machine = copy.as_ref().unwrap_or(&state.machine);
    let saved =
        state.save_header(&state.roster, &mut bytes).and_then(|()| machine.save(&mut bytes));
    saved.map_err(|error| error.to_string())?;
    let loaded = load::<M>(&bytes)?.machine;
    if loaded != state.machine {
        let [saved, loaded] = [&state.machine, &loaded].map(show);
        return Err(format!(
            "the snapshot loses a part of the state\nsaved:  {saved}\nloaded: {loaded}"
        ));
    }
    Ok(bytes)
}

fn load<M: StateMachine>(mut bytes: &[u8]) -> Result<State<M>, String> {
    State::load(&mut bytes).map_err(|error| format!("the snapshot cannot be loaded: {error}"))
}

fn show(value: &impl Debug) -> String {
    let mut text = format!("{value:?}");
    if text.len() > SHOWN_MAX {
        text.replace_range(text.floor_char_boundary(SHOWN_MAX).., "…");
    }
    text
}
