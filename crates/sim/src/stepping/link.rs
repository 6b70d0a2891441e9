//! The text that identifies a state, such as `scene=raft&do=60.kill.0,75.drop.212&at=90`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use althing_core::Time;

use crate::{Consensus, FaultSet, Options, Outcome, Schedule};

/// A scene, a user's actions in it, and a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// What is simulated.
    pub setup: Setup,
    /// The actions, by the position at which each is the next step.
    pub actions: BTreeMap<u64, Action>,
    /// The number of steps taken.
    pub position: u64,
}

/// What a session simulates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setup {
    /// A scene of the lab, by its name.
    Scene(String),
    /// The same run as [`run`](crate::run) with this seed and these options.
    Seed(u64, Options),
}

/// Something that a user does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Acts on the node with this index.
    Node(NodeAction, usize),
    /// Loses the message with this [ID](super::Flight::id).
    Drop(u64),
    /// Delays that message by a second.
    Delay(u64),
    /// Duplicates that message.
    Copy(u64),
}

/// Something that a user does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAction {
    /// Cuts its power.
    Kill,
    /// Starts it from its disk.
    Start,
    /// Stops it without loss of memory.
    Pause,
    /// Ends the pause.
    Resume,
    /// Moves it to the far side of the partition.
    Cut,
    /// Moves it back.
    Join,
    /// Fills its disk.
    Fill,
    /// Frees its disk.
    Free,
    /// Sends it a write of the next value.
    Write,
    /// Sends it a linearizable read.
    Read,
    /// Reads its own copy of the data.
    Peek,
    /// Has it begin its part, such as a proposal.
    Begin,
    /// Has it refuse its next request.
    Refuse,
    /// Lets its election timer run out now.
    TimeOut,
    /// Has it release its lock.
    Release,
}

const NODE_ACTIONS: [(NodeAction, &str); 15] = [
    (NodeAction::Kill, "kill"),
    (NodeAction::Start, "start"),
    (NodeAction::Pause, "pause"),
    (NodeAction::Resume, "resume"),
    (NodeAction::Cut, "cut"),
    (NodeAction::Join, "join"),
    (NodeAction::Fill, "fill"),
    (NodeAction::Free, "free"),
    (NodeAction::Write, "write"),
    (NodeAction::Read, "read"),
    (NodeAction::Peek, "peek"),
    (NodeAction::Begin, "begin"),
    (NodeAction::Refuse, "refuse"),
    (NodeAction::TimeOut, "timeout"),
    (NodeAction::Release, "release"),
];

/// Maximum number of a fault in a link, which bounds the size of its schedule.
const FAULT_NUMBER_MAX: u64 = 100_000_000;

impl NodeAction {
    /// Returns the name in links.
    pub fn name(self) -> &'static str {
        NODE_ACTIONS.iter().find(|(action, _)| *action == self).map_or("", |(_, name)| name)
    }
}

impl Action {
    /// Returns the name in links.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node(action, _) => action.name(),
            Self::Drop(_) => "drop",
            Self::Delay(_) => "delay",
            Self::Copy(_) => "copy",
        }
    }

    /// Returns when a message arrives after this action on it.
    pub(crate) fn arrivals(self, arrival: Time) -> Vec<Time> {
        match self {
            Self::Node(..) | Self::Drop(_) => Vec::new(),
            Self::Delay(_) => vec![arrival + Duration::from_secs(1)],
            Self::Copy(_) => vec![arrival, arrival + Duration::from_millis(150)],
        }
    }
}

impl Link {
    /// Returns the link to the end of a run with only the faults of `outcome`, which
    /// [`minimise`](crate::minimise()) has returned for these options.
    pub fn to_minimised(outcome: &Outcome, options: &Options) -> Self {
        let numbers: Vec<u64> = outcome.injected_faults.iter().map(|it| it.number).collect();
        let schedule = Some(Schedule::allowing_only(&numbers));
        Self::to_end(outcome.seed, Options { schedule, ..options.clone() })
    }

    /// Returns the link to the end of a run, which is its first violation if it has one.
    pub const fn to_end(seed: u64, options: Options) -> Self {
        Self { setup: Setup::Seed(seed, options), actions: BTreeMap::new(), position: u64::MAX }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.setup {
            Setup::Scene(name) => write!(f, "scene={name}")?,
            Setup::Seed(seed, options) => write!(f, "seed={seed}{}", show_options(options))?,
        }
        if !self.actions.is_empty() {
            let actions = self.actions.iter().map(|(at, action)| format!("{at}.{action}"));
            write!(f, "&do={}", actions.collect::<Vec<_>>().join(","))?;
        }
        match self.position {
            u64::MAX => f.write_str("&at=end"),
            position => write!(f, "&at={position}"),
        }
    }
}

/// Returns the options that the command can set, where they differ from the defaults.
fn show_options(options: &Options) -> String {
    let list = |it: &Schedule| it.numbers().map(|it| it.to_string()).collect::<Vec<_>>().join(",");
    let has_storm = options.storm != Options::default().storm;
    let fields = [
        ("protocol", (options.consensus == Consensus::Paxos).then(|| "paxos".to_owned())),
        ("nodes", options.nodes.map(|nodes| nodes.to_string())),
        ("faults", (options.faults != FaultSet::ALL).then(|| options.faults.to_string())),
        ("ns", has_storm.then(|| options.storm.as_nanos().to_string())),
        ("rate", options.operations.map(|rate| rate.to_string())),
        ("only", options.schedule.as_ref().map(list)),
        ("bug", options.bug.map(|bug| bug.to_string().replace(' ', "."))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some(format!("&{name}={}", value?))).collect()
}

impl FromStr for Link {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut scene = None;
        let mut seed = None;
        let mut options = Options::default();
        let mut actions = BTreeMap::new();
        let mut position = 0;
        for field in text.split('&') {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            let items = value.split(',').filter(|item| !item.is_empty());
            match name {
                "scene" => scene = Some(Setup::Scene(value.to_owned())),
                "seed" => seed = Some(parse(value, ..)?),
                "protocol" if value == "paxos" => options.consensus = Consensus::Paxos,
                "protocol" if value == "raft" => options.consensus = Consensus::Raft,
                "nodes" => options.nodes = Some(parse(value, 3..=9)? as usize),
                "faults" => options.faults = value.parse()?,
                "ns" => options.storm = Duration::from_nanos(parse(value, ..1 << 56)?),
                "rate" => options.operations = (parse(value, 1..=1_000)? as u32).try_into().ok(),
                "only" => {
                    let numbers = items.map(|item| parse(item, ..FAULT_NUMBER_MAX));
                    let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
                    options.schedule = Some(Schedule::allowing_only(&numbers));
                }
                "bug" => options.bug = Some(super::scenes::planted_bug(value)?),
                "do" => {
                    for (at, action) in items.map(|it| it.split_once('.').unwrap_or((it, ""))) {
                        actions.insert(parse(at, ..)?, action.parse()?);
                    }
                }
                "at" if value == "end" => position = u64::MAX,
                "at" => position = parse(value, ..)?,
                _ => return Err(format!("the link has the unknown part `{field}`")),
            }
        }
        let setup = seed.map(|seed| Setup::Seed(seed, options)).or(scene);
        Ok(Self { setup: setup.ok_or("the link has no scene and no seed")?, actions, position })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(_, node) => write!(f, "{}.{node}", self.name()),
            Self::Drop(id) | Self::Delay(id) | Self::Copy(id) => write!(f, "{}.{id}", self.name()),
        }
    }
}

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unknown = || format!("`{text}` is not an action");
        let (name, target) = text.split_once('.').ok_or_else(unknown)?;
        match name {
            "drop" => parse(target, ..).map(Self::Drop),
            "delay" => parse(target, ..).map(Self::Delay),
            "copy" => parse(target, ..).map(Self::Copy),
            _ => {
                let (action, _) =
                    NODE_ACTIONS.iter().find(|it| it.1 == name).ok_or_else(unknown)?;
                Ok(Self::Node(*action, parse(target, ..100)? as usize))
            }
        }
    }
}

fn parse(text: &str, range: impl std::ops::RangeBounds<u64>) -> Result<u64, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("`{text}` in the link is not a valid number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_printed_as_it_was_parsed() {
        for text in [
            "scene=raft&do=3.kill.0,9.drop.12&at=40",
            "seed=7&protocol=paxos&nodes=5&faults=loss,pause&ns=5&rate=10&only=0,17&at=end",
            "seed=7&only=&at=0",
        ] {
            assert_eq!(text.parse::<Link>().expect("it is valid").to_string(), text);
        }
    }

    #[test]
    fn an_invalid_link_names_its_fault() {
        for (text, cause) in [
            ("at=1", "no scene"),
            ("scene=raft&do=1.explode.0", "`explode.0`"),
            ("seed=1&nodes=200", "`200`"),
            ("seed=1&only=99999999999", "`99999999999`"),
            ("scene=raft&x=1", "`x=1`"),
        ] {
            assert!(text.parse::<Link>().is_err_and(|error| error.contains(cause)), "{text}");
        }
    }
}
