//! The simulated clients and the requests that they generate.

use althing_core::{NodeId, Random, Time};
use althing_keyspace::{
    Command, Compare, CompareResult, CompareTarget, DeleteRange, Operation as KeyspaceOperation,
    Put, Range, Txn,
};

use crate::convert::{key_name, padded_value_text};
use crate::linearizability::Action;
use crate::profile::Load;

/// A closed-loop client: it sends a request, waits for the response, pauses and repeats.
#[derive(Debug)]
pub(crate) struct Client {
    /// The index of the node that receives its requests.
    pub(crate) node: usize,
    /// The index of its outstanding request.
    pub(crate) pending_request: Option<usize>,
    /// When the next request is due under a steady load. A delayed client catches up, within a
    /// limit.
    pub(crate) due: Time,
    /// The last value seen for each key, used as the expected value of a compare-and-swap.
    seen: Vec<Option<u64>>,
    pub(crate) random: Random,
    /// Whether the client sends one request only, which a user has made.
    pub(crate) is_manual: bool,
}

/// The operation that a request carries to a server.
#[derive(Clone, Debug)]
pub(crate) enum RequestKind {
    /// A linearizable read of a key.
    Read,
    /// A command for the log.
    Write(Command),
    /// A keep-alive for this lease ID.
    Renew(i64),
}

/// A generated client request.
#[derive(Clone, Debug)]
pub(crate) struct ClientRequest {
    pub(crate) key: u32,
    /// The action to record in the history, or `None` if the request changes no key.
    pub(crate) action: Option<Action>,
    pub(crate) kind: RequestKind,
}

impl Client {
    pub(crate) fn new(nodes: &[NodeId], load: &Load, mut random: Random) -> Self {
        let node = random.below(nodes.len() as u64) as usize;
        let seen = vec![None; usize::try_from(load.keys).expect("there are few keys")];
        Self { node, pending_request: None, due: Time::ZERO, seen, random, is_manual: false }
    }

    /// Draws the next request. `fresh` is a value that has never been written.
    pub(crate) fn next_request(
        &mut self,
        load: &Load,
        nodes: usize,
        fresh: u64,
        revision: i64,
    ) -> ClientRequest {
        if self.random.chance(load.switch_node) {
            self.node = self.random.below(nodes as u64) as usize;
        }
        let key = u32::try_from(self.random.below(load.keys)).expect("there are few keys");
        let draw = self.random.below(100);
        if draw < load.reads {
            return ClientRequest { key, action: Some(Action::Get), kind: RequestKind::Read };
        }
        if draw == 99 {
            let revision = revision.saturating_sub(5).max(1);
            let kind = RequestKind::Write(Command::Compact { revision });
            return ClientRequest { key, action: None, kind };
        }
        let name = key_name(key);
        let put = Put::new(name.as_str(), padded_value_text(fresh, load.value_bytes).as_str());
        match self.random.below(10) {
            0..5 => ClientRequest {
                key,
                action: Some(Action::Put { value: fresh }),
                kind: RequestKind::Write(Command::Put(put)),
            },
            5 => ClientRequest {
                key,
                action: Some(Action::Delete),
                kind: RequestKind::Write(Command::DeleteRange(DeleteRange::key(name.as_str()))),
            },
            _ => {
                let expected = self.seen[key as usize];
                ClientRequest {
                    key,
                    action: Some(Action::Swap { expected, value: fresh }),
                    kind: RequestKind::Write(Command::Txn(compare_and_swap_txn(
                        &name,
                        expected,
                        put,
                        load.value_bytes,
                    ))),
                }
            }
        }
    }

    /// Remembers the value that a response showed for a key.
    pub(crate) fn remember_value(&mut self, key: u32, value: Option<u64>) {
        self.seen[key as usize] = value;
    }
}

/// Builds a compare-and-swap: puts if the key has the expected value or absence, and reads it
/// otherwise.
fn compare_and_swap_txn(key: &str, expected: Option<u64>, put: Put, bytes: usize) -> Txn {
    let target = match expected {
        Some(value) => CompareTarget::Value(padded_value_text(value, bytes).as_str().into()),
        None => CompareTarget::CreateRevision(0),
    };
    let result = CompareResult::Equal;
    Txn {
        compare: vec![Compare { key: key.into(), range_end: "".into(), result, target }],
        success: vec![KeyspaceOperation::Put(put)],
        failure: vec![KeyspaceOperation::Range(Range::key(key))],
    }
}
