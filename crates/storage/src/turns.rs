//! Lets the voters take turns at saving snapshots, so that a majority is never slow together.
//!
//! A turn is a lease on one of a few slots, and the log orders the requests for them. Turns affect
//! only timing. A node that has missed messages can take a slot that is in use, which is harmless.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_core::codec::{Reader, Writer};
use althing_core::{Configuration, Entry, NodeId, Payload, Quorum as _, Time};

/// The interval at which a node repeats its request, or renews its turn.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A turn ends this long after its last renewal, because its node may have crashed.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start of each node over the one whose last turn was more recent.
const HEAD_START: Duration = Duration::from_millis(200);
/// Maximum number of nodes whose last turn is remembered.
const RECENT_MAX: usize = 16;

/// One node's view of the turns.
#[derive(Debug)]
pub struct SnapshotTurns {
    own: Holder,
    voters: usize,
    is_voter: bool,
    /// When each current turn ends.
    holders: BTreeMap<Holder, Time>,
    /// The nodes that had a turn, the most recent one last.
    recent: Vec<NodeId>,
    /// The earliest time for this node's next request or renewal.
    send_at: Time,
    /// Whether this node has sent its release since its last turn began.
    is_released: bool,
}

/// A node and one of its runs. A replayed entry must not grant a turn to a later run.
type Holder = (NodeId, u32);

/// What a node is doing about its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotActivity {
    /// The node needs no turn.
    Idle,
    /// A snapshot is due.
    Waiting,
    /// A snapshot is being written.
    Saving,
}

/// The payload of a log entry about a turn.
///
/// Layout: the kind (1 byte), the node (8) and its run (4). That is shorter than the header of a
/// command, so a version without turns skips the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TurnMessage {
    kind: Kind,
    holder: Holder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Takes a slot if one is free.
    Request = 1,
    /// Reports a running snapshot, with or without a free slot.
    Renew = 2,
    Release = 3,
}

impl SnapshotTurns {
    /// Starts without any turn. `run` must differ between the runs of a node.
    pub fn new(node: NodeId, run: u32, members: &Configuration) -> Self {
        let mut turns = Self {
            own: (node, run),
            voters: 0,
            is_voter: false,
            holders: BTreeMap::new(),
            recent: Vec::new(),
            send_at: Time::ZERO,
            is_released: true,
        };
        turns.set_members(members);
        turns
    }

    /// Follows a change of the configuration.
    pub fn set_members(&mut self, members: &Configuration) {
        self.voters = members.voters().nodes().len();
        self.is_voter = members.is_voter(self.own.0);
    }

    /// Returns whether this node takes turns. A learner and a single voter do not.
    pub const fn is_taking_part(&self) -> bool {
        self.is_voter && self.voters > 1
    }

    /// Returns whether this node may start a snapshot.
    pub fn is_own_turn(&self, now: Time) -> bool {
        !self.is_released && self.holders.get(&self.own).is_some_and(|end| now < *end)
    }

    /// Returns the message that this node should propose now, if any.
    pub fn poll(&mut self, now: Time, activity: SnapshotActivity) -> Option<TurnMessage> {
        let kind = match activity {
            SnapshotActivity::Idle if self.is_released => return None,
            SnapshotActivity::Idle => Kind::Release,
            _ if now < self.send_at => return None,
            SnapshotActivity::Saving => Kind::Renew,
            SnapshotActivity::Waiting if self.has_free_slot(now) => Kind::Request,
            SnapshotActivity::Waiting => return None,
        };
        self.is_released |= kind == Kind::Release;
        self.send_at = now + REPEAT_INTERVAL;
        Some(TurnMessage { kind, holder: self.own })
    }

    /// Applies a committed message of any node.
    pub fn apply(&mut self, now: Time, message: TurnMessage) {
        let TurnMessage { kind, holder } = message;
        self.holders.retain(|_, end| now < *end);
        match kind {
            Kind::Request if !self.has_free_slot(now) => {}
            Kind::Request | Kind::Renew => {
                let is_new = self.holders.insert(holder, now + TURN_TIMEOUT).is_none();
                if holder == self.own && (is_new || kind == Kind::Request) {
                    self.is_released = false;
                }
                self.recent.retain(|node| *node != holder.0);
                self.recent.push(holder.0);
                self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
            }
            Kind::Release => {
                self.holders.remove(&holder);
                // The leader's requests reach the log first, so it could starve the followers.
                let rank = self.recent.iter().position(|node| *node == self.own.0);
                self.send_at = now + HEAD_START * rank.map_or(0, |rank| rank as u32 + 1);
            }
        }
    }

    /// The largest minority may save, but at least one node.
    fn has_free_slot(&self, now: Time) -> bool {
        let slots = (self.voters.saturating_sub(1) / 2).max(1);
        self.holders.values().filter(|end| now < **end).count() < slots
    }
}

impl TurnMessage {
    const SIZE: usize = 13;

    /// Returns the payload of the entry.
    pub fn encode(self) -> Arc<[u8]> {
        let mut bytes = Vec::with_capacity(Self::SIZE);
        let mut writer = Writer(&mut bytes);
        writer.u8(self.kind as u8);
        writer.u64(self.holder.0.number());
        writer.u32(self.holder.1);
        bytes.into()
    }

    /// Returns the message in a log entry, if the entry is about a turn.
    pub fn of_entry(entry: &Entry) -> Option<Self> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        Self::decode(bytes)
    }

    /// Returns `None` if the payload is not about a turn.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let mut reader = (payload.len() == Self::SIZE).then(|| Reader::new(payload))?;
        let number = reader.u8().ok()?;
        let kinds = [Kind::Request, Kind::Renew, Kind::Release];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == number)?;
        Some(Self { kind, holder: (NodeId::new(reader.u64().ok()?)?, reader.u32().ok()?) })
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering;

    use super::SnapshotActivity::{Idle, Saving, Waiting};
    use super::*;

    fn turns(node: u64, run: u32, voters: usize) -> SnapshotTurns {
        let members = Configuration::of((1..=voters as u64).filter_map(NodeId::new));
        SnapshotTurns::new(NodeId::new(node).expect("not zero"), run, &members)
    }

    /// Runs nodes whose snapshots take seven seconds and are always due. Returns the number of
    /// snapshots of each node, and the maximum number of concurrent ones.
    fn run_busy_cluster(voters: usize) -> (Vec<u32>, usize) {
        let mut nodes: Vec<_> = (1..=voters as u64).map(|node| turns(node, 0, voters)).collect();
        let mut ends = vec![Time::ZERO; voters];
        let mut counts = vec![0; voters];
        let mut concurrent_max = 0;
        for step in 1..=1000 {
            let now = Time::ZERO + Duration::from_millis(100) * step;
            let activity = |end: Time| match now.cmp(&end) {
                Ordering::Less => Saving,
                Ordering::Equal => Idle,
                Ordering::Greater => Waiting,
            };
            let polls = nodes.iter_mut().zip(&ends);
            let log: Vec<_> =
                polls.filter_map(|(node, end)| node.poll(now, activity(*end))).collect();
            for (at, node) in nodes.iter_mut().enumerate() {
                log.iter().for_each(|message| node.apply(now, *message));
                if now > ends[at] && node.is_own_turn(now) {
                    ends[at] = now + Duration::from_secs(7);
                    counts[at] += 1;
                }
            }
            concurrent_max = concurrent_max.max(ends.iter().filter(|end| now < **end).count());
        }
        (counts, concurrent_max)
    }

    #[test]
    fn a_minority_saves_at_a_time_and_no_node_starves() {
        for (voters, minority) in [(2, 1), (3, 1), (4, 1), (5, 2)] {
            let (counts, concurrent_max) = run_busy_cluster(voters);
            assert_eq!(concurrent_max, minority, "{voters} voters");
            assert!(counts.iter().all(|count| *count >= 3), "{counts:?}");
        }
    }

    #[test]
    fn the_turn_of_a_crashed_node_expires_and_does_not_pass_to_its_next_run() {
        let request = turns(1, 7, 3).poll(Time::ZERO, Waiting).expect("a slot is free");
        let mut restarted = turns(1, 8, 3);
        restarted.apply(Time::ZERO, request);
        assert!(!restarted.is_own_turn(Time::ZERO));
        assert_eq!(restarted.poll(Time::ZERO, Waiting), None);
        assert!(restarted.poll(Time::ZERO + TURN_TIMEOUT, Waiting).is_some());
    }

    #[test]
    fn a_message_round_trips() {
        let request = turns(1, 7, 3).poll(Time::ZERO, Waiting).expect("a slot is free");
        assert_eq!(TurnMessage::decode(&request.encode()), Some(request));
    }
}
