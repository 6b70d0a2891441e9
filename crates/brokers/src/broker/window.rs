//! The delivery state of the oldest unfinished messages, for brokers that cannot hold a message
//! back without losing its place.

use std::collections::HashSet;

use althing_engine_api::engine::Token;
use althing_engine_api::queue::{Counts, Receipt};
use althing_engine_api::{Error, ErrorKind};

use super::{Envelope, hash};

/// The version of the encoding.
const FORMAT: u64 = 1;

/// Unfinished messages in the order of sending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window(pub(crate) Vec<Entry>);

/// The state of one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Identifies the message on the broker.
    pub(crate) number: u64,
    /// The hash of its key, or zero. A collision is safe: it only makes two keys wait for each
    /// other.
    pub(crate) key: u64,
    /// The attempts so far, including a running one.
    pub(crate) attempts: u32,
    /// The token of its last delivery.
    pub(crate) token: u64,
    /// The end of its lease, delay or back-off, by [`now_ms`](super::now_ms).
    pub(crate) until: u64,
    /// Whether its last delivery has no outcome.
    pub(crate) is_leased: bool,
}

impl Entry {
    /// Returns the state of a message that enters a window.
    pub(crate) fn new(number: u64, envelope: &Envelope) -> Self {
        let key = envelope.message.key.as_deref().map_or(0, |key| hash(key).max(1));
        let Envelope { attempts, token, due: until, .. } = *envelope;
        Self { number, key, attempts, token, until, is_leased: false }
    }

    /// Returns whether the message is ready only because its last attempt has no outcome.
    pub(crate) const fn is_exhausted(&self, attempts_max: u32) -> bool {
        self.is_leased && self.attempts >= attempts_max
    }

    /// Starts a delivery.
    pub(crate) fn lease(&mut self, until: u64) -> Token {
        self.attempts = self.attempts.saturating_add(1);
        // Only a token header that another client wrote reaches the limit.
        self.token = self.token.saturating_add(1).min(i64::MAX as u64);
        (self.until, self.is_leased) = (until, true);
        Token::new(self.token).expect("the number is in range")
    }

    /// Returns whether `receipt` belongs to the latest delivery, and that has no outcome.
    pub(crate) const fn is_held_by(&self, receipt: Receipt) -> bool {
        self.is_leased && self.token == receipt.token.number()
    }

    /// Ends a delivery. The message is ready again at `due`.
    pub(crate) fn put_back(&mut self, due: u64, is_counted: bool) {
        self.attempts = self.attempts.saturating_sub(u32::from(!is_counted));
        (self.until, self.is_leased) = (due, false);
    }
}

impl Window {
    /// Returns the indexes of the messages that a consumer may claim, oldest first.
    pub(crate) fn offered(&self, now: u64) -> Vec<usize> {
        let mut keys = HashSet::new();
        let mut is_offered =
            |entry: &Entry| (entry.key == 0 || keys.insert(entry.key)) && entry.until <= now;
        (0..self.0.len()).filter(|index| is_offered(&self.0[*index])).collect()
    }

    /// Returns the number of messages that wait for their delay or back-off, or for that of an
    /// earlier message of their key.
    #[cfg(any(feature = "kafka", feature = "nats"))]
    pub(crate) fn waiting(&self, now: u64) -> usize {
        let mut keys = HashSet::new();
        let mut waits = |entry: &&Entry| {
            let is_early = entry.until > now && !entry.is_leased;
            if is_early && entry.key != 0 {
                keys.insert(entry.key);
            }
            is_early || keys.contains(&entry.key)
        };
        self.0.iter().filter(|entry| waits(entry)).count()
    }

    /// Adds the messages to the counts of their states.
    pub(crate) fn count(&self, now: u64, counts: &mut Counts) {
        for entry in &self.0 {
            *match (entry.until > now, entry.is_leased) {
                (false, _) => &mut counts.ready,
                (true, true) => &mut counts.leased,
                (true, false) => &mut counts.delayed,
            } += 1;
        }
    }

    /// Encodes `fields` and the entries as variable-length integers.
    pub(crate) fn encode(&self, fields: &[u64]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(16 * self.0.len());
        let mut write = |mut number: u64| {
            while number >= 0x80 {
                bytes.push(number as u8 | 0x80);
                number >>= 7;
            }
            bytes.push(number as u8);
        };
        [FORMAT, fields.len() as u64].iter().chain(fields).for_each(|number| write(*number));
        // Delta encoding saves space: neighbors mostly have consecutive numbers and the same time.
        let mut last = Entry::default();
        for entry in &self.0 {
            let attempts = u64::from(entry.attempts) << 1 | u64::from(entry.is_leased);
            let number = entry.number.wrapping_sub(last.number);
            let until = entry.until ^ last.until;
            [number, entry.key, attempts, entry.token, until].into_iter().for_each(&mut write);
            last = *entry;
        }
        bytes
    }

    /// Reverses [`Window::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, Vec<u64>), Error> {
        let invalid = || {
            Error::new(ErrorKind::Server, "the stored state of the group has an unknown format")
                .with_hint("use the same version of Althing in all clients")
        };
        let value = |digits: &[u8]| {
            digits.iter().rev().fold(0, |number: u64, digit| number << 7 | u64::from(digit & 0x7f))
        };
        let numbers: Vec<u64> = bytes.split_inclusive(|byte| *byte < 0x80).map(value).collect();
        let [FORMAT, count, rest @ ..] = &numbers[..] else { return Err(invalid()) };
        let (fields, entries) = rest.split_at_checked(*count as usize).ok_or_else(invalid)?;
        let (entries, []) = entries.as_chunks() else { return Err(invalid()) };
        let mut last = Entry::default();
        let entries = entries.iter().map(|&[number, key, attempts, token, until]| {
            let number = last.number.wrapping_add(number);
            let until = last.until ^ until;
            let is_leased = attempts & 1 == 1;
            let attempts = (attempts >> 1) as u32;
            last = Entry { number, key, attempts, token, until, is_leased };
            last
        });
        Ok((Self(entries.collect()), fields.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_survives_encoding_and_other_bytes_are_rejected() {
        let first = Entry { number: u64::MAX, key: 1 << 63, until: 9, ..Entry::default() };
        let second = Entry { number: 3, attempts: u32::MAX, token: 5, is_leased: true, ..first };
        let window = Window(vec![first, second]);
        let bytes = window.encode(&[0, 300]);
        assert_eq!(Window::decode(&bytes).expect("it is valid"), (window, vec![0, 300]));
        for invalid in [&[][..], &[2, 0], &[1, 9], &bytes[..bytes.len() - 1]] {
            assert!(Window::decode(invalid).is_err(), "{invalid:?}");
        }
    }
}
