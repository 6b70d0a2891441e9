//! A message with its delivery state, as a body and text headers that every broker can carry.
//!
//! A message needs no header, so other clients can send and read it.

use std::time::{Duration, SystemTime};

use althing_engine_api::queue::{Message, Peeked, Record, State};
use althing_engine_api::support::cursor::Cursor;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::{after, now_ms};

const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// One stored copy of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// Its `delay` is always zero, because `due` replaces it.
    pub(crate) message: Message,
    /// When it is ready, by [`now_ms`].
    pub(crate) due: u64,
    /// The attempts of earlier copies.
    pub(crate) attempts: u32,
    /// The last token of earlier copies.
    pub(crate) token: u64,
    /// Identifies the copy on a broker without sequence numbers.
    pub(crate) serial: u64,
    /// Why it is dead.
    pub(crate) reason: Option<String>,
    /// When it died, by [`now_ms`]. Zero if that is unknown.
    pub(crate) died: u64,
    /// The only group that receives it, if it was replayed into a log that all groups read.
    pub(crate) group: Option<String>,
}

impl Envelope {
    /// Wraps a message that is sent now.
    pub(crate) fn new(message: &Message) -> Self {
        let due = after(message.delay);
        Self { message: message.clone().delay(Default::default()), due, ..Self::default() }
    }

    /// Reads a stored copy. A malformed header of Althing counts as missing.
    pub(crate) fn parse<'a>(
        body: Vec<u8>,
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let mut envelope = Self { message: Message::new(body), ..Self::default() };
        for (name, value) in headers {
            let text = || percent_decode_str(value).decode_utf8_lossy().into_owned();
            let number = || value.parse::<i64>().unwrap_or(0).max(0) as u64;
            match name {
                "althing-id" => envelope.message.id = Some(text()),
                "althing-key" => envelope.message.key = Some(text()),
                "althing-reason" => envelope.reason = Some(text()),
                "althing-group" => envelope.group = Some(text()),
                "althing-due" => envelope.due = number(),
                "althing-died" => envelope.died = number(),
                "althing-token" => envelope.token = number(),
                "althing-serial" => envelope.serial = number(),
                "althing-attempts" => envelope.attempts = value.parse().unwrap_or(0),
                "althing-headers" => {
                    let escaped = Message::default().with_encoded_headers(&text());
                    envelope.message.headers.extend(escaped.headers);
                }
                _ if is_reserved(name) => {}
                _ => drop(envelope.message.headers.insert(name.to_owned(), value.to_owned())),
            }
        }
        envelope
    }

    /// Returns the headers to store. The values are printable ASCII.
    pub(crate) fn headers(&self) -> Vec<(String, String)> {
        let mut headers = Vec::new();
        let mut escaped = Message::default();
        for (name, value) in self.message.headers.clone() {
            let is_plain = !value.is_empty() && value.is_ascii() && value.trim() == value;
            match is_plain && !is_reserved(&name) {
                true => headers.push((name, value)),
                false => escaped = escaped.header(name, value),
            }
        }
        let escaped = Some(escaped.encode_headers()).filter(|lines| !lines.is_empty());
        for (name, text) in [
            ("althing-id", &self.message.id),
            ("althing-key", &self.message.key),
            ("althing-reason", &self.reason),
            ("althing-group", &self.group),
            ("althing-headers", &escaped),
        ] {
            let encode = |text| utf8_percent_encode(text, ESCAPED).to_string();
            headers.extend(text.as_deref().map(|text| (name.to_owned(), encode(text))));
        }
        for (name, number) in [
            ("althing-due", self.due),
            ("althing-died", self.died),
            ("althing-token", self.token),
            ("althing-serial", self.serial),
            ("althing-attempts", self.attempts.into()),
        ] {
            headers.extend((number > 0).then(|| (name.to_owned(), number.to_string())));
        }
        headers
    }

    /// Returns the dead copy of this message.
    pub(crate) fn into_dead(self, reason: &str) -> Self {
        Self { reason: Some(reason.to_owned()), died: now_ms(), due: 0, group: None, ..self }
    }

    /// Returns the copy that replays this dead message.
    pub(crate) fn into_replayed(self) -> Self {
        Self { message: self.message, token: self.token, ..Self::default() }
    }

    /// Returns the entry of this dead message in a listing.
    pub(crate) fn into_record(self, cursor: u64) -> Record {
        let state = State::Dead { reason: self.reason.unwrap_or_default() };
        Record { cursor, message: self.message, attempts: self.attempts, state, result: None }
    }

    /// Like [`Self::into_record`], with the time of death.
    pub(crate) fn into_peeked(self, position: u64) -> Peeked {
        let died =
            (self.died > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(self.died));
        let cursor = Cursor { time: 0, position }.encode();
        let mut peeked = Peeked::new(cursor, self.message, self.attempts, died);
        peeked.reason = Some(self.reason.unwrap_or_default());
        peeked
    }
}

/// Returns whether Althing or a broker interprets a header with this name.
fn is_reserved(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let prefixes = lower.starts_with("althing-") || lower.starts_with("nats-");
    prefixes || name.starts_with("x-") || matches!(name, "CC" | "BCC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_that_a_broker_would_interpret_or_change_are_escaped() {
        let mut message = Message::new("body").id("a %20 b").header("plain", "a b");
        for name in ["CC", "x-death", "Nats-Rollup", "althing-attempts"] {
            message = message.header(name, "7");
        }
        let envelope = Envelope::new(&message.header("padded", " ü ")).into_dead("a\nb");
        let headers = envelope.headers();
        let names: Vec<_> = headers.iter().map(|(name, _)| name).collect();
        assert_eq!(
            names,
            ["plain", "althing-id", "althing-reason", "althing-headers", "althing-died"]
        );
        let headers = headers.iter().map(|(name, value)| (&**name, &**value));
        assert_eq!(Envelope::parse(b"body".to_vec(), headers), envelope);
    }
}
