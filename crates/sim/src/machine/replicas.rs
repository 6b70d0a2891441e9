//! The machines of one run, and the checks after each of their steps.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::SystemTime;

use althing_core::{Index, NodeId, Random};
use althing_state_machine::{Record, Stamp, State, StateMachine, digest_to_compare, encode};

use super::{Step, real_clock};

/// The longest text of a value in a message, in bytes.
const SHOWN_MAX: usize = 600;
const CAUSES: &str = "`apply` depends on a HashMap's order, a clock, or a field that is not saved";
/// The log's first time, in nanoseconds. The year is 2100, which no real clock has reached.
const START_TIME: u64 = 4_102_444_800 * SECOND;
const SECOND: u64 = 1_000_000_000;
/// The longest steps of the log's time. Each entry draws one of these.
const TIME_STEPS: [u64; 8] =
    [0, SECOND / 100, SECOND / 100, SECOND, SECOND, 60 * SECOND, 3600 * SECOND, 86_400 * SECOND];

pub(super) struct Replicas<M> {
    random: Random,
    /// Draws the stamps, so that these do not change the commands of a seed.
    stamps: Random,
    time: u64,
    states: BTreeMap<NodeId, State<M>>,
    /// The last entry in each state.
    applied: BTreeMap<NodeId, Index>,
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
            stamps: Random::new(!seed),
            time: START_TIME,
            states: BTreeMap::new(),
            applied: BTreeMap::new(),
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
                if !self.commands.contains_key(&index) {
                    let drawn = self.draw_record(node, command)?;
                    self.commands.insert(index, drawn);
                }
                self.apply(node, index, invariant)
                    .map_err(|cause| self.describe(&cause, index, &self.states[&node]))?;
            }
        }

        if let Step::Start(index) | Step::Install(index) | Step::Apply(index) = step {
            self.applied.insert(node, index);
        }
        Ok(())
    }

    /// Applies the whole log to a further machine, and compares that with each node's last state.
    pub(super) fn replay(&self) -> Result<(), String> {
        let mut state = State::<M>::default();
        for (index, (record, _)) in &self.commands {
            let first = &self.results[index];
            let compare = |state: &mut State<M>| {
                let own = real_clock::much_later(|| state.apply(*index, record));
                Applied::new(first.node, state, own.map_err(|it| it.to_string())?)?
                    .compare(first)?;

                let mut peers = self.applied.iter().filter(|(_, applied)| *applied == index);
                let other = peers.find(|(node, _)| self.states[node].machine != state.machine);
                other.map_or(Ok(()), |(node, _)| Err(differs_from(*node)))
            };
            compare(&mut state).map_err(|cause| {
                format!("applies entry {index}: {}", self.describe(&cause, *index, &state))
            })?;
        }
        Ok(())
    }

    /// Returns the next record and its text. It can be a tick if the machine asks to be woken.
    fn draw_record(
        &mut self,
        node: NodeId,
        command: impl FnOnce(&mut Random, &M) -> M::Command,
    ) -> Result<(Vec<u8>, String), String> {
        let machine = &self.states[&node].machine;
        let wake_at = machine
            .wake_at()
            .map(|time| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos());
        let tick =
            wake_at.and_then(|time| time.try_into().ok()).filter(|_| self.stamps.below(8) == 0);

        let longest = TIME_STEPS[self.stamps.below(TIME_STEPS.len() as u64) as usize];
        let later = self.time.saturating_add(self.stamps.below(longest + 1));
        self.time = tick.unwrap_or(later).max(self.time);
        let stamp = Stamp { time: self.time, seed: self.stamps.next_u64(), version: 0 };

        let mut record = Vec::new();
        if tick.is_some() {
            Record::Tick(stamp).encode(&mut record);
            return Ok((record, "none; it is woken".to_owned()));
        }

        let command = command(&mut self.random, machine);
        let text = show(&command);
        let (bytes, _) = encode(&command)
            .map_err(|error| format!("cannot store the command {text}: {error}"))?;
        Record::Command(Some(stamp), None, &bytes).encode(&mut record);
        Ok((record, text))
    }

    fn apply(
        &mut self,
        node: NodeId,
        index: Index,
        invariant: impl Fn(&M) -> bool,
    ) -> Result<(), String> {
        let state = self.states.get_mut(&node).expect("it has started");
        let output = state.apply(index, &self.commands[&index].0).map_err(|it| it.to_string())?;
        let own = Applied::new(node, state, output)?;
        own.compare(self.results.entry(index).or_insert_with(|| own.clone()))?;
        if invariant(&state.machine) { Ok(()) } else { Err("the invariant does not hold".into()) }
    }

    fn describe(&self, cause: &str, index: Index, state: &State<M>) -> String {
        format!("{cause}\ncommand: {}\nstate:   {}", self.commands[&index].1, show(&state.machine))
    }
}

impl Applied {
    fn new<M: StateMachine<Output: Debug>, E>(
        node: NodeId,
        state: &State<M>,
        output: Option<Result<M::Output, E>>,
    ) -> Result<Self, String> {
        let output = output.and_then(Result::ok);
        Ok(Self {
            node,
            state: state.machine.digest().map_err(|error| error.to_string())?,
            output: output.as_ref().and_then(|output| digest_to_compare(output).ok()),
            shown_output: output.as_ref().map(show).unwrap_or_default(),
        })
    }

    fn compare(&self, first: &Self) -> Result<(), String> {
        let Self { node: other, shown_output: theirs, .. } = first;
        if self.output != first.output {
            let ours = &self.shown_output;
            return Err(format!("it returns {ours}, but {other} has returned {theirs}; {CAUSES}"));
        }
        if self.state == first.state { Ok(()) } else { Err(differs_from(*other)) }
    }
}

fn differs_from(other: NodeId) -> String {
    format!("its state differs from the one that {other} had; {CAUSES}")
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
    State::load(&mut bytes, M::load)
        .map_err(|error| format!("the snapshot cannot be loaded: {error}"))
}

fn show(value: &impl Debug) -> String {
    let mut text = format!("{value:?}");
    if text.len() > SHOWN_MAX {
        text.replace_range(text.floor_char_boundary(SHOWN_MAX).., "…");
    }
    text
}
