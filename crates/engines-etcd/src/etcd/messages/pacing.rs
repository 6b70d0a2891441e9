//! The turns of a group. The cluster shows no clock, so they follow those of the clients.

use std::time::Duration;

use althing_engine_api::queue::Pace;
use althing_engine_api::support::turns::{self, Turns, micros};
use althing_engine_api::{Error, clock};
use althing_etcd_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::group::{Change, Group, between};
use super::layout::Keys;
use crate::etcd::store::{delete, exists, get_key, none_written_since, put};

/// These keys are adjacent, so a claim needs one read for all.
const LAST_TURN: &str = "pace";
const BOOKED_TURN: &str = "pace-booked";
pub(super) const PAUSED: &str = "paused";
const PAUSED_UNTIL: &str = "paused-until";

/// What holds the claims of a group back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Brakes {
    pub(super) is_paused: bool,
    pub(super) turns: Turns,
}

impl Brakes {
    pub(super) fn read(keys: &Keys) -> RangeRequest {
        between(keys.at(LAST_TURN), keys.at(&format!("{PAUSED_UNTIL}\0")), 0)
    }

    pub(super) fn decode(keys: &Keys, response: &RangeResponse) -> Self {
        let value = |name| {
            let pair = response.kvs.iter().find(|pair| pair.key == keys.at(name).as_bytes())?;
            str::from_utf8(&pair.value).ok()
        };
        let time = |name| value(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let turns = Turns {
            last: time(LAST_TURN),
            booked: time(BOOKED_TURN),
            paused_until: time(PAUSED_UNTIL),
        };
        Self { is_paused: value(PAUSED).is_some(), turns }
    }
}

/// A consumer's clock, which never runs behind the turns of the others. Two consumers with
/// different clocks would otherwise each see a free turn after that of the other.
#[derive(Debug, Default)]
pub(super) struct TurnClock {
    last_turn: i64,
    /// When this consumer has first read it, by the monotonic clock.
    seen_at: Duration,
}

impl TurnClock {
    /// Returns the present time, and moves the end of the pause onto the same clock.
    pub(super) fn now(&mut self, stored: &mut Turns) -> i64 {
        if stored.last != self.last_turn {
            *self = Self { last_turn: stored.last, seen_at: clock::now() };
        }
        let own = turns::now();
        let now = own.max(self.last_turn + micros(clock::since(self.seen_at)));
        stored.paused_until += now - own;
        now
    }
}

impl Change {
    /// Fails a claim if a pause has begun since `revision`, or another claim has taken its turns.
    pub(super) fn take_turns(
        &mut self,
        keys: &Keys,
        (mut turns, revision): (Turns, i64),
        (pace, count): (Option<Pace>, usize),
        now: i64,
    ) {
        let pauses = RangeRequest { key: keys.at(PAUSED).into(), ..Brakes::read(keys) };
        self.require(none_written_since(pauses, revision));

        if pace.is_some() {
            turns.take(pace, count, now);
            self.require(none_written_since(get_key(&keys.at(LAST_TURN)), revision));
            self.put(&keys.at(LAST_TURN), turns.last.to_string().as_bytes());
        }
    }
}

impl Group {
    /// A booking is only advice, so it may fail.
    pub(super) async fn book_turn(&self, time: i64, revision: i64) {
        let keys = &self.keys;
        let mut change = Change::default();
        change.require(exists(&keys.at("head")));
        change.require(none_written_since(get_key(&keys.at(LAST_TURN)), revision));
        change.put(&keys.at(BOOKED_TURN), time.to_string().as_bytes());
        let _ = self.try_commit(change).await;
    }

    pub(super) async fn pause_for(&self, time: Duration) -> Result<bool, Error> {
        let key = self.keys.at(PAUSED_UNTIL);
        self.configure(|Brakes { mut turns, .. }| {
            turns.pause_for(time, turns::now());
            match turns.paused_until {
                0 => delete(&key),
                end => put(&key, end.to_string().as_bytes(), 0),
            }
        })
        .await
    }
}
