//! The peers from which one peer pulls.
//!
//! Each lane orders the members on a ring by another hash, and a peer pulls from the one before it.
//! Every peer so serves about [`LANES`] connections, and each ring reaches everyone. With a random
//! choice, nobody might pull from the source.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::{Random, Time};

/// The number of connections on which a peer pulls.
pub const LANES: usize = 4;

/// How long a peer must have got no piece at all, before a neighbour without one is passed over.
const STARVATION: Duration = Duration::from_secs(5);

/// One peer's view of the members.
#[derive(Clone, Debug)]
pub struct Neighbours {
    own: u64,
    members: Vec<u64>,
    /// Until when each member is passed over. `None` is for as long as it is a member.
    avoided: BTreeMap<u64, Option<Time>>,
    fed_at: Time,
}

/// Why a neighbour has not given a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// It has none that this peer lacks.
    Empty,
    /// The connection has failed, or has been silent.
    Unreachable,
    /// It has sent bytes that do not match their digest.
    Corrupt,
}

impl Neighbours {
    /// Starts without members.
    pub const fn new(own: u64, now: Time) -> Self {
        Self { own, members: Vec::new(), avoided: BTreeMap::new(), fed_at: now }
    }

    /// Replaces the members, which may include this peer.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = u64>) {
        self.members = members.into_iter().filter(|it| *it != self.own).collect();
        self.avoided.retain(|member, _| self.members.contains(member));
    }

    /// Returns the peer of a lane, or `None` if there is none to ask now.
    pub fn choose(&self, lane: usize, now: Time) -> Option<u64> {
        let salt = Random::new(lane as u64).next_u64();
        let rank = |member: u64| Random::new(member ^ salt).next_u64();
        let is_usable = |member: &u64| {
            self.avoided.get(member).is_none_or(|until| until.is_some_and(|it| it <= now))
        };
        let own = rank(self.own);
        self.members.iter().copied().filter(is_usable).min_by_key(|it| own.wrapping_sub(rank(*it)))
    }

    /// Notes that a piece has arrived.
    pub const fn feed(&mut self, now: Time) {
        self.fed_at = now;
    }

    /// Passes a member over, so that its lanes move on to the one before it. Returns whether that
    /// changes anything.
    pub fn report(&mut self, member: u64, trouble: Trouble, now: Time) -> bool {
        let until = match trouble {
            Trouble::Empty if now.since(self.fed_at) < STARVATION => return false,
            // The rings are broken if peers can reach only some of each other.
            Trouble::Empty => Some(now + 4 * STARVATION),
            Trouble::Unreachable => Some(now + Duration::from_secs(3)),
            Trouble::Corrupt => None,
        };
        self.avoided.get(&member) != Some(&None)
            && self.avoided.insert(member, until) != Some(until)
    }
}

#[test]
fn every_member_serves_one_peer_on_each_lane_and_a_bad_one_none() {
    let now = Time::ZERO;
    let view = |own| {
        let mut view = Neighbours::new(own, now);
        view.set_members(0..50);
        view
    };
    for lane in 0..LANES {
        let mut servers = Vec::from_iter((0..50).filter_map(|own| view(own).choose(lane, now)));
        servers.sort_unstable();
        assert!(servers.into_iter().eq(0..50));
    }
    let mut view = view(0);
    let later = now + Duration::from_secs(60);
    let first = view.choose(0, now);
    let mut is_chosen = |trouble| {
        view.report(first.expect("there are members"), trouble, now);
        [now, later].map(|time| view.choose(0, time) == first)
    };
    assert_eq!(is_chosen(Trouble::Empty), [true, true]);
    assert_eq!(is_chosen(Trouble::Unreachable), [false, true]);
    assert_eq!(is_chosen(Trouble::Corrupt), [false, false]);
    assert_eq!(is_chosen(Trouble::Unreachable), [false, false]);
}
