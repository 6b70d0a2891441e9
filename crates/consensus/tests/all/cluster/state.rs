//! The key-value state machine of the test cluster.

use std::collections::BTreeMap;
use std::fmt;

use althing_core::{Entry, Index, LogId, Payload};

/// A map that applies `name=value` commands.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct State {
    values: BTreeMap<String, String>,
    /// The last entry that was applied.
    pub(super) at: LogId,
}

impl State {
    pub(super) fn apply(&mut self, entry: &Entry) {
        assert_eq!(entry.id.index, self.at.index.next(), "entries are applied one after another");
        self.at = entry.id;
        if let Payload::Command(_) = &entry.payload
            && let Some((name, value)) = command(&entry.payload).split_once('=')
        {
            self.values.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Serializes the state for a snapshot.
    pub(super) fn bytes(&self) -> Vec<u8> {
        self.to_string().into_bytes()
    }

    pub(super) fn from_bytes(at: LogId, bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        let values = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { values, at }
    }

    pub(super) fn has_applied(&self, index: Index) -> bool {
        self.at.index >= index
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (name, value)) in self.values.iter().enumerate() {
            let space = if position == 0 { "" } else { " " };
            write!(f, "{space}{name}={value}")?;
        }
        Ok(())
    }
}

/// Formats a payload for script output.
pub(super) fn command(payload: &Payload) -> String {
    match payload {
        Payload::Noop => "no-op".to_owned(),
        Payload::Command(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Payload::Configuration(configuration) => format!("[{configuration}]"),
        Payload::Withheld => "(withheld)".to_owned(),
    }
}
