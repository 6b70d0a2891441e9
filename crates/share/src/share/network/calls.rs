//! This peer's requests that others dial it, and the connections that they have brought.

use std::collections::VecDeque;
use std::time::Duration;

use althing_engine_api::clock;
use althing_swarm::{LANES, SILENCE_MAX};

use crate::share::link::Link;

/// Maximum number of calls of one peer. A further one displaces the oldest.
pub(super) const DIAL_BACKS_MAX: usize = 16;
/// How long a call stays listed. Within this time, a peer of the largest swarm has read it.
const DIAL_BACK_TTL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct DialBackRequests {
    open: VecDeque<DialBackRequest>,
    /// The peers that have answered their last call.
    answering: VecDeque<u64>,
}

struct DialBackRequest {
    peer: u64,
    number: u64,
    ends_at: Duration,
    answer: Option<Link>,
}

impl DialBackRequests {
    /// Asks `peer` for one more connection, up to one for each lane and one for a question.
    pub(super) fn request_dial_back(&mut self, peer: u64) {
        if self.open.iter().filter(|call| call.peer == peer).count() <= LANES {
            let ends_at = clock::now() + DIAL_BACK_TTL;
            self.open.push_front(DialBackRequest {
                peer,
                number: rand::random(),
                ends_at,
                answer: None,
            });
            self.open.truncate(DIAL_BACKS_MAX);
        }
    }

    /// Ends the calls to `peer`, and expects no answer to the next one.
    pub(super) fn forget(&mut self, peer: u64) {
        self.open.retain(|call| call.peer != peer);
        self.answering.retain(|known| *known != peer);
    }

    pub(super) fn is_answering(&self, peer: u64) -> bool {
        self.answering.contains(&peer)
    }

    /// Keeps `link` for less time than its other side waits for a message.
    pub(super) fn store_answer(&mut self, number: u64, link: Link) {
        let Some(call) = self.open.iter_mut().find(|call| call.number == number) else { return };
        call.answer = Some(link);
        call.ends_at = clock::now() + SILENCE_MAX / 2;
        self.answering.retain(|known| *known != call.peer);
        self.answering.push_front(call.peer);
        self.answering.truncate(DIAL_BACKS_MAX);
    }

    pub(super) fn take_answer(&mut self, peer: u64) -> Option<Link> {
        self.expire();
        let at = self.open.iter().position(|call| call.peer == peer && call.answer.is_some())?;
        self.open.remove(at)?.answer
    }

    /// Returns the peer and the number of each call without an answer.
    pub(super) fn unanswered(&mut self) -> Vec<(u64, u64)> {
        self.expire();
        let calls = self.open.iter().filter(|call| call.answer.is_none());
        calls.map(|call| (call.peer, call.number)).collect()
    }

    fn expire(&mut self) {
        self.open.retain(|call| call.ends_at > clock::now());
    }
}
