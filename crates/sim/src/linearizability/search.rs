//! The backtracking linearizability search for one key.

use std::collections::BTreeSet;

use super::{Action, Observed, Operation};

/// Maximum number of search steps per key.
const STEPS_MAX: u64 = 500_000;

/// The result of a search for a linearization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchOutcome {
    /// A valid order exists.
    Found,
    /// No valid order exists. After the longest valid prefix, one of the concurrent operations in
    /// `stuck` would have had to come next.
    Impossible {
        /// Indexes into the searched operations.
        stuck: Vec<usize>,
    },
    /// The search hit its step limit.
    StepLimit,
}

/// Searches for a linearization of one key's operations, using values but not revisions.
///
/// Uses the algorithm of Wing and Gong (1993): try each operation that no remaining one precedes,
/// and backtrack if none fits. As in Lowe (2017), a state that was already reached with the same
/// set of operations is skipped. An operation with unknown outcome never returns, so it may take
/// effect at any later point or never.
pub fn search(operations: &[&Operation]) -> SearchOutcome {
    let mut list = CallReturnList::new(operations);
    let mut done = OperationSet::new(operations.len());
    let mut seen: BTreeSet<(OperationSet, Option<u64>)> = BTreeSet::new();
    let mut path: Vec<(usize, Option<u64>)> = Vec::new();
    let mut state: Option<u64> = None;
    let mut longest = (0, Vec::new());
    let mut at = list.first();
    for _ in 0..STEPS_MAX {
        let Some(node) = at else {
            // Only operations without a response remain.
            return SearchOutcome::Found;
        };
        match list.nodes[node] {
            Node::Call(operation) => {
                at = list.next[node];
                let Some(after) = apply_operation(operations[operation], state) else { continue };
                done.set(operation, true);
                if !seen.insert((done.clone(), after)) {
                    done.set(operation, false);
                    continue;
                }
                path.push((operation, state));
                state = after;
                list.remove(operation);
                at = list.first();
            }
            Node::Return => {
                if longest.1.is_empty() || path.len() > longest.0 {
                    longest = (path.len(), list.pending_calls());
                }
                let Some((operation, before)) = path.pop() else {
                    return SearchOutcome::Impossible { stuck: longest.1 };
                };
                state = before;
                done.set(operation, false);
                list.restore(operation);
                at = list.next[list.calls[operation]];
            }
        }
    }
    SearchOutcome::StepLimit
}

/// Returns the value after the operation, or `None` if its response is impossible in `state`.
fn apply_operation(operation: &Operation, state: Option<u64>) -> Option<Option<u64>> {
    let Some(observed) = operation.observed else {
        return Some(match operation.action {
            Action::Swap { expected, .. } if expected != state => state,
            action => action.resulting_value().unwrap_or(state),
        });
    };
    let fits = match (operation.action, observed) {
        (Action::Put { .. }, Observed::Put { .. }) => true,
        (Action::Get, Observed::Get { found, .. }) => found.map(|found| found.value) == state,
        (Action::Delete, Observed::Delete { deleted, .. }) => deleted == state.is_some(),
        (Action::Swap { expected, .. }, Observed::Swapped { .. }) => expected == state,
        (Action::Swap { expected, .. }, Observed::SwapFailed { found, .. }) => {
            expected != state && found.map(|found| found.value) == state
        }
        _ => false,
    };
    let after =
        if observed.wrote() { operation.action.resulting_value().unwrap_or(state) } else { state };
    fits.then_some(after)
}

/// A bit set of the operations that are linearized so far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OperationSet(Box<[u64]>);

impl OperationSet {
    fn new(count: usize) -> Self {
        Self(vec![0; count.div_ceil(64)].into())
    }

    fn set(&mut self, position: usize, value: bool) {
        let bit = 1 << (position % 64);
        if value {
            self.0[position / 64] |= bit;
        } else {
            self.0[position / 64] &= !bit;
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Node {
    Call(usize),
    Return,
}

/// A linked list of calls and returns in time order. Operations can be removed and restored.
struct CallReturnList {
    nodes: Vec<Node>,
    /// Has one more element than `nodes`: the last one is the list head.
    next: Vec<Option<usize>>,
    previous: Vec<usize>,
    calls: Vec<usize>,
    returns: Vec<Option<usize>>,
}

impl CallReturnList {
    fn new(operations: &[&Operation]) -> Self {
        let mut moments: Vec<(u64, bool, usize)> = Vec::with_capacity(operations.len() * 2);
        for (position, operation) in operations.iter().enumerate() {
            // At equal timestamps, calls sort before returns, so the operations overlap.
            moments.push((operation.called, false, position));
            if let Some(returned) = operation.returned {
                moments.push((returned, true, position));
            }
        }
        moments.sort_unstable();
        let head = moments.len();
        let mut list = Self {
            nodes: Vec::with_capacity(head),
            next: (1..=head).map(|next| (next < head).then_some(next)).collect(),
            previous: (0..head).map(|node| if node == 0 { head } else { node - 1 }).collect(),
            calls: vec![0; operations.len()],
            returns: vec![None; operations.len()],
        };
        list.next.push((head > 0).then_some(0));
        for (node, (_, is_return, position)) in moments.into_iter().enumerate() {
            if is_return {
                list.nodes.push(Node::Return);
                list.returns[position] = Some(node);
            } else {
                list.nodes.push(Node::Call(position));
                list.calls[position] = node;
            }
        }
        list
    }

    fn first(&self) -> Option<usize> {
        self.next[self.nodes.len()]
    }

    fn remove(&mut self, operation: usize) {
        self.unlink(self.calls[operation]);
        if let Some(node) = self.returns[operation] {
            self.unlink(node);
        }
    }

    /// Undoes the most recent [`Self::remove`] that is still in effect.
    fn restore(&mut self, operation: usize) {
        if let Some(node) = self.returns[operation] {
            self.link(node);
        }
        self.link(self.calls[operation]);
    }

    fn unlink(&mut self, node: usize) {
        let previous = self.previous[node];
        let next = self.next[node];
        self.next[previous] = next;
        if let Some(next) = next {
            self.previous[next] = previous;
        }
    }

    fn link(&mut self, node: usize) {
        let previous = self.previous[node];
        let next = self.next[node];
        self.next[previous] = Some(node);
        if let Some(next) = next {
            self.previous[next] = node;
        }
    }

    /// Returns the operations called before the first remaining return.
    fn pending_calls(&self) -> Vec<usize> {
        let mut calls = Vec::new();
        let mut at = self.first();
        while let Some(node) = at {
            match self.nodes[node] {
                Node::Call(operation) => calls.push(operation),
                Node::Return => break,
            }
            at = self.next[node];
        }
        calls
    }
}
