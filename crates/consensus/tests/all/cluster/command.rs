//! The commands of the golden scripts and their argument types.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use althing_core::{Ballot, NodeId};

/// A script command. Nodes are `n1`, `n2` and so on. Durations are `100ms` or `2s`.
#[derive(goldenscript::Command)]
pub(crate) enum Command {
    /// Replaces the cluster with a new one. Sizes are in bytes. Example: `cluster nodes=3
    /// window_messages=2`
    Cluster {
        #[arg(key)]
        nodes: u64,
        /// The number of extra nodes that are not members yet.
        #[arg(key)]
        waiting: Option<u64>,
        /// The write quorum, instead of a majority.
        #[arg(key)]
        write_quorum: Option<u8>,
        /// The node that is the witness.
        #[arg(key)]
        witness: Option<Node>,
        #[arg(key)]
        append_bytes: Option<usize>,
        #[arg(key)]
        window_messages: Option<usize>,
        #[arg(key)]
        window_bytes: Option<usize>,
        #[arg(key)]
        uncommitted_bytes: Option<usize>,
        #[arg(key)]
        keep_bytes: Option<usize>,
        #[arg(key)]
        transfer_keep_bytes: Option<usize>,
        /// Enables lease reads, with this clock drift in ppm.
        #[arg(key)]
        lease_drift: Option<u32>,
        #[arg(key)]
        chunk_bytes: Option<usize>,
    },
    /// Restarts a node with a preset log, one ballot per entry. Example: `plant n1 1/n1 1/n1 4/n2`
    Plant(Node, Vec<BallotArg>),
    /// Sets whether writes become durable immediately (`auto`, the default) or only on `persist`
    /// (`manual`). Example: `disk manual n1`
    Disk(Mode, #[arg(optional)] Vec<Node>),
    /// Completes a node's pending writes, or only the first `count`.
    Persist(Node, #[arg(key = "count")] Option<usize>),
    /// Advances the clocks of these nodes, or of all. Example: `tick 100ms n1 n2`
    Tick(Span, #[arg(optional)] Vec<Node>),
    /// Advances a node's clock to its next deadline.
    Timeout(Node),
    /// Advances a node's clock by one heartbeat interval.
    Heartbeat(Node),
    /// Lists the in-flight messages.
    Messages,
    /// Delivers the in-flight messages, but not the responses to them. Example: `deliver n2 from=n1
    /// kind=Append count=1`
    Deliver {
        to: Option<Node>,
        #[arg(key)]
        from: Option<Node>,
        #[arg(key)]
        kind: Option<String>,
        #[arg(key)]
        count: Option<usize>,
        /// `newest` delivers the last one first.
        #[arg(key)]
        order: Option<Order>,
        /// Each node receives all its messages before it is drained.
        #[arg(key, optional)]
        together: bool,
    },
    /// Drops in-flight messages.
    Drop {
        to: Option<Node>,
        #[arg(key)]
        from: Option<Node>,
        #[arg(key)]
        kind: Option<String>,
        #[arg(key)]
        count: Option<usize>,
        /// `newest` drops the last one first.
        #[arg(key)]
        order: Option<Order>,
    },
    /// Duplicates in-flight messages. The copies go to the end of the queue.
    Duplicate {
        to: Option<Node>,
        #[arg(key)]
        from: Option<Node>,
        #[arg(key)]
        kind: Option<String>,
        #[arg(key)]
        count: Option<usize>,
    },
    /// Delivers messages until none is in flight.
    Stabilize,
    /// Partitions these nodes from all others. They can still reach each other.
    Isolate(Vec<Node>),
    /// Ends the partition.
    Heal,
    /// Proposes commands on this node. Example: `propose n1 x=1 y=2`
    Propose(Node, Vec<(String, String)>),
    /// Starts a linearizable read on this node.
    Read(Node),
    /// Requests one atomic membership change. Steps are `add` (a voter), `learner`, `witness`,
    /// `promote`, `remove` and `metadata`. Example: `change n1 add=n4 remove=n1`
    Change(Node, Vec<(String, Node)>),
    /// Requests a leadership transfer from the first node to the second.
    Transfer(Node, Node),
    /// Crashes a node, which loses its pending writes.
    Crash(Node),
    /// Restarts a crashed node from its durable state.
    Restart(Node),
    /// Takes a snapshot on a node. It is durable immediately.
    Snapshot(Node),
    /// Shows the logs: in memory, or on disk for crashed nodes.
    Log(#[arg(optional)] Vec<Node>),
    /// Shows the nodes' status.
    Status(#[arg(optional)] Vec<Node>),
    /// Shows the state machines.
    State(#[arg(optional)] Vec<Node>),
}

/// A node argument, such as `n1`.
#[derive(Clone, Copy)]
pub(crate) struct Node(pub(crate) NodeId);

impl FromStr for Node {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let number = text.strip_prefix('n').and_then(|number| number.parse().ok());
        number.and_then(NodeId::new).map(Self).ok_or_else(|| Invalid::new("node", text))
    }
}

/// A ballot argument, such as `4/n2`.
#[derive(Clone, Copy)]
pub(crate) struct BallotArg(pub(crate) Ballot);

impl FromStr for BallotArg {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let invalid = || Invalid::new("ballot", text);
        let (round, node) = text.split_once('/').ok_or_else(invalid)?;
        let Node(node) = node.parse()?;
        Ok(Self(Ballot::new(round.parse().map_err(|_| invalid())?, node)))
    }
}

/// A duration argument, such as `100ms`.
#[derive(Clone, Copy)]
pub(crate) struct Span(pub(crate) Duration);

impl FromStr for Span {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let number = |text: &str| text.parse().map_err(|_| Invalid::new("duration", text));
        if let Some(millis) = text.strip_suffix("ms") {
            return number(millis).map(|millis| Self(Duration::from_millis(millis)));
        }
        let seconds = text.strip_suffix('s').ok_or_else(|| Invalid::new("duration", text))?;
        number(seconds).map(|seconds| Self(Duration::from_secs(seconds)))
    }
}

/// When writes become durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Auto,
    Manual,
}

impl FromStr for Mode {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text {
            "auto" => Ok(Self::Auto),
            "manual" => Ok(Self::Manual),
            _ => Err(Invalid::new("mode", text)),
        }
    }
}

/// Which message goes first.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Order {
    #[default]
    Oldest,
    Newest,
}

impl FromStr for Order {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text {
            "oldest" => Ok(Self::Oldest),
            "newest" => Ok(Self::Newest),
            _ => Err(Invalid::new("order", text)),
        }
    }
}

/// Error: a script argument cannot be parsed.
#[derive(Debug)]
pub(crate) struct Invalid {
    what: &'static str,
    text: String,
}

impl Invalid {
    fn new(what: &'static str, text: &str) -> Self {
        Self { what, text: text.to_owned() }
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not a {}", self.text, self.what)
    }
}
