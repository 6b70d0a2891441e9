//! Tells the former holder of a message that it has lost it.
//!
//! A quorum queue takes back the messages of a node that it loses, and does not tell that node's
//! clients. If the node returns soon, their renewals succeed again. So the consumer that gets such
//! a message announces it to all consumers for one lease, during which the message waits.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::{Error, clock};

use super::publisher::{Publisher, Write};

/// The start of an announcement. A line with the two numbers of an [`Identity`] follows for each
/// message.
const PREFIX: &str = "taken\n";
/// Maximum number of messages in an announcement. The oldest make room.
const ANNOUNCED_MAX: usize = 10_000;
/// How often a message is announced during one lease.
const REPETITIONS: u32 = 16;

/// One delivery of a stored copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    /// Zero if the sender has set none.
    pub(super) serial: u64,
    /// How often the broker has delivered the copy before.
    pub(super) redeliveries: u32,
}

/// The messages that one consumer has taken over.
#[derive(Debug)]
pub(super) struct Takeovers {
    publisher: Arc<Publisher>,
    writing: Option<Write>,
    lease: Duration,
    /// Each with the time of its arrival.
    recent: VecDeque<(Identity, Duration)>,
    announce_at: Duration,
}

impl Takeovers {
    pub(super) const fn new(publisher: Arc<Publisher>, lease: Duration) -> Self {
        Self {
            publisher,
            writing: None,
            lease,
            recent: VecDeque::new(),
            announce_at: Duration::ZERO,
        }
    }

    /// Notes a message that has arrived.
    pub(super) fn note(&mut self, identity: Identity) {
        if identity.redeliveries > 0 && identity.serial > 0 {
            if self.recent.len() == ANNOUNCED_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((identity, clock::now()));
        }
    }

    /// Announces the recent messages if that is due.
    pub(super) async fn announce(&mut self) -> Result<(), Error> {
        self.recent.retain(|(_, arrival)| clock::since(*arrival) < self.lease);
        if self.recent.is_empty()
            || clock::now() < self.announce_at
            || self.publisher.is_blocked().await
        {
            return Ok(());
        }
        self.announce_at = clock::now() + self.lease / REPETITIONS;
        let lines =
            self.recent.iter().map(|(it, _)| format!("{} {}\n", it.serial, it.redeliveries));
        let body: String = [PREFIX.to_owned()].into_iter().chain(lines).collect();
        self.writing.insert(self.publisher.announce(body).await?).finish().await.map(drop)
    }
}

/// Returns whether `notice` announces a later delivery of one of the `held` messages.
pub(super) fn is_taken(notice: &[u8], mut held: impl Iterator<Item = Identity>) -> bool {
    let Some(lines) = str::from_utf8(notice).ok().and_then(|it| it.strip_prefix(PREFIX)) else {
        return false;
    };
    let parse = |(serial, count): (&str, &str)| Some((serial.parse().ok()?, count.parse().ok()?));
    let taken: HashMap<u64, u32> =
        lines.lines().filter_map(|line| parse(line.split_once(' ')?)).collect();
    held.any(|it| taken.get(&it.serial).is_some_and(|later| *later > it.redeliveries))
}
