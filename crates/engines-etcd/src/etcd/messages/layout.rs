//! The keys and values of one group of a queue.
//!
//! | Key | Value |
//! |---|---|
//! | `\u{1}queues/QUEUE/GROUP` | [`Tail`] |
//! | `\u{1}queue/QUEUE/GROUP/head` | [`Head`](super::head::Head) |
//! | `…/format` | the number of the [format](super::migration) |
//! | `…/waiting/`[`Slot`] | a [`Stored`] message that no earlier one blocks |
//! | `…/held/POSITION/OWNER.TOKEN/`[`Slot`] | such a message with a [claim](super::claims) |
//! | `…/active/KEY` | the [`Slot`] of the key's offered message |
//! | `…/blocked/KEY\nPOSITION` | a message behind that one |
//! | `…/dead/POSITION` | a dead message |
//! | `…/done-result/POSITION/…`, `…/dead-result/POSITION/…` | a [result](super::finished) |
//! | `…/done-order/COMPLETION/…`, `…/dead-order/COMPLETION/…` | nothing |
//! | `…/id/unfinished/ID` | nothing; a generated ID has no such key |
//! | `…/id/dead/ID` | the position |
//! | `…/id/done/ID` | nothing; its lease ends the retention |
//! | `…/completions` | nothing; its version numbers the transactions with results |
//! | `…/tally/WEIGHT` | nothing; its version [counts](super::totals) finished messages |
//! | `…/consumer/LEASE` | nothing; its lease covers the consumer's messages |
//! | `…/holder/LEASE` | nothing; it outlasts that lease, until no message has this owner |
//! | `…/paused`, `…/policy` | nothing, and the encoded policy |
//! | `…/pace`, `…/pace-booked`, `…/paused-until` | the times of the [turns](super::pacing) |
//! | `…/purges` | the numbers of expired, replaced and discarded messages |

use std::time::{Duration, SystemTime};

use althing_engine_api::queue::{AttemptRecord, GroupName, Message};
use althing_engine_api::{Error, ErrorKind};
use althing_etcd_api::mvccpb::KeyValue;

/// The states in which an ID is known.
pub(super) const ID_STATES: [&str; 3] = ["unfinished", "dead", "done"];

/// The bit that marks `due_ms` as a time of death. Without it, that is the last due time.
pub(super) const DIED: u64 = 1 << 62;

/// The keys of one group.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) tail: String,
    pub(super) root: String,
}

impl Keys {
    /// Returns `QUEUE/GROUP`.
    pub(super) fn name(&self) -> &str {
        self.tail.rsplit("\u{1}queues/").next().unwrap_or_default()
    }

    pub(super) fn new(prefix: &str, name: &GroupName) -> Self {
        Self {
            tail: format!("{}{name}", tails(prefix)),
            root: format!("{prefix}\u{1}queue/{name}/"),
        }
    }

    /// Returns the key or prefix `rest` below the group's root.
    pub(super) fn at(&self, rest: &str) -> String {
        format!("{}{rest}", self.root)
    }

    pub(super) fn waiting(&self, slot: Slot) -> String {
        format!("{}waiting/{}", self.root, slot.encode())
    }

    /// Returns the first key of the messages that are due at `due_ms` or later.
    pub(super) fn due_from(&self, due_ms: u64) -> String {
        format!("{}waiting/{due_ms:012x}", self.root)
    }

    pub(super) fn active(&self, key: &str) -> String {
        format!("{}active/{key}", self.root)
    }

    /// Returns the prefix of the blocked messages with `key`.
    pub(super) fn behind(&self, key: &str) -> String {
        format!("{}blocked/{key}\n", self.root)
    }

    pub(super) fn blocked(&self, key: &str, position: u64) -> String {
        format!("{}{position:016x}", self.behind(key))
    }

    pub(super) fn dead(&self, position: u64) -> String {
        format!("{}dead/{position:016x}", self.root)
    }

    pub(super) fn id(&self, state: &str, id: &str) -> String {
        format!("{}id/{state}/{id}", self.root)
    }

    /// Returns the prefix of the claim on one message.
    pub(super) fn held(&self, position: u64) -> String {
        format!("{}held/{position:012x}/", self.root)
    }

    pub(super) fn holder(&self, lease: i64) -> String {
        format!("{}holder/{lease:x}", self.root)
    }

    pub(super) fn consumer(&self, lease: i64) -> String {
        format!("{}consumer/{lease:x}", self.root)
    }
}

/// Returns the prefix of the tails of all groups.
pub(super) fn tails(prefix: &str) -> String {
    format!("{prefix}\u{1}queues/")
}

/// The totals of senders. Every change to keys and IDs is conditional on its revision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tail {
    pub(super) sent: u64,
    pub(super) duplicates: u64,
    /// The revision at which it was read.
    pub(super) revision: i64,
}

impl Tail {
    pub(super) fn encode(&self) -> String {
        format!("{:x}.{:x}", self.sent, self.duplicates)
    }

    pub(super) fn decode(value: &[u8], revision: i64) -> Result<Self, Error> {
        let [sent, duplicates] = numbers(value)?;
        Ok(Self { sent, duplicates, revision })
    }
}

/// The last part of the key of a waiting or held message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// Unix time in milliseconds, or zero without a delay, so that only delays depend on clocks.
    pub(super) due_ms: u64,
    pub(super) position: u64,
    pub(super) size: usize,
    /// The attempts so far, with that of its holder.
    pub(super) attempts: u32,
    /// Whether the message has a chosen ID or a key.
    pub(super) has_names: bool,
}

impl Slot {
    pub(super) fn encode(self) -> String {
        let Self { due_ms, position, size, attempts, has_names } = self;
        format!("{due_ms:012x}.{position:012x}.{size:x}.{attempts:x}.{}", u8::from(has_names))
    }

    /// Decodes a slot, or a key that ends with one.
    pub(super) fn decode(key: &[u8]) -> Result<Self, Error> {
        let slot = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let [due_ms, position, size, attempts, has_names] = numbers(slot)?;
        let size = size as usize;
        let attempts = attempts as u32;
        Ok(Self { due_ms, position, size, attempts, has_names: has_names == 1 })
    }
}

/// A message with its state.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) message: Message,
    pub(super) position: u64,
    pub(super) sent_ms: u64,
    /// See [`Slot::due_ms`]. A dead message has its time of death here, with the bit [`DIED`].
    pub(super) due_ms: u64,
    pub(super) attempts: u32,
    /// Empty unless the message is dead.
    pub(super) reason: String,
    pub(super) record: Option<AttemptRecord>,
}

impl Stored {
    pub(super) fn slot(&self) -> Slot {
        let Self { message, position, due_ms, attempts, .. } = self;
        let size = message.size();
        let has_names = message.chosen_id().is_some() || message.key.is_some();
        Slot { due_ms: *due_ms, position: *position, size, attempts: *attempts, has_names }
    }

    /// Joins the fields with NUL, which only the body can contain.
    pub(super) fn encode(&self) -> Vec<u8> {
        let Self { message, position, sent_ms, due_ms, attempts, reason, record } = self;
        let [id, key] = [&message.id, &message.key].map(|name| name.as_deref().unwrap_or(""));
        let mut headers = message.encode_headers();
        headers.extend(record.as_ref().map(AttemptRecord::encode));
        let numbers = format!("{position:x}.{sent_ms:x}.{due_ms:x}.{attempts:x}");
        [format!("{numbers}\0{id}\0{key}\0{headers}\0{reason}\0").as_bytes(), &message.body]
            .concat()
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, Error> {
        let fields: Vec<_> = value.splitn(6, |byte| *byte == 0).collect();
        let [first, id, key, headers, reason, body] = fields[..] else {
            return Err(modified_error());
        };
        let [position, sent_ms, due_ms, attempts] = numbers(first)?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let mut message = Message::new(body).with_encoded_headers(&text(headers));
        [message.id, message.key] = [id, key].map(|name| (!name.is_empty()).then(|| text(name)));
        Ok(Self {
            message,
            position,
            sent_ms,
            due_ms,
            attempts: attempts as u32,
            reason: text(reason),
            record: AttemptRecord::decode(&text(headers)),
        })
    }
}

/// Returns this machine's Unix time in milliseconds. The cluster shows clients no clock.
pub(super) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Returns the [`Slot::due_ms`] of a message with this delay.
pub(super) fn due_ms(delay: Duration) -> u64 {
    // Adds 2 ms so that no message is early: the clock and the delay are both rounded down.
    if delay.is_zero() { 0 } else { now_ms() + delay.as_millis() as u64 + 2 }
}

/// Parses hexadecimal numbers that are separated by dots.
pub(super) fn numbers<const COUNT: usize>(text: &[u8]) -> Result<[u64; COUNT], Error> {
    let text = std::str::from_utf8(text).map_err(|_| modified_error())?;
    let numbers: Option<Vec<_>> =
        text.split('.').map(|it| u64::from_str_radix(it, 16).ok()).collect();
    numbers.and_then(|numbers| numbers.try_into().ok()).ok_or_else(modified_error)
}

pub(super) fn text_of_key(pair: &KeyValue) -> String {
    String::from_utf8_lossy(&pair.key).into_owned()
}

pub(super) fn modified_error() -> Error {
    Error::new(ErrorKind::Server, "the cluster returned an invalid queue entry")
        .with_hint("check whether Althing's keys were modified")
}
