//! The setting that selects Raft or Multi-Paxos.

use std::fmt;
use std::str::FromStr;

use althing_consensus::{Message, paxos, raft};

/// The consensus protocol of a cluster. All members must use the same one. It cannot be changed
/// later, because the stored logs are incompatible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consensus {
    /// Raft: only a member with all committed entries can become leader.
    #[default]
    Raft,
    /// Multi-Paxos: any member can become leader, because it recovers the committed entries from a
    /// quorum.
    Paxos,
}

impl Consensus {
    /// All supported protocols.
    pub const ALL: [Self; 2] = [Self::Raft, Self::Paxos];

    /// Returns the name used in the settings and in the data folder.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Paxos => "paxos",
        }
    }

    /// Returns the name and version of the wire protocol.
    pub(crate) const fn wire_protocol(self) -> &'static str {
        match self {
            Self::Raft => raft::Message::PROTOCOL,
            Self::Paxos => paxos::Message::PROTOCOL,
        }
    }
}

impl fmt::Display for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Consensus {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|consensus| consensus.name() == text);
        found.ok_or_else(|| format!("expected {} or {}", Self::Raft, Self::Paxos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_names_round_trip() {
        for consensus in Consensus::ALL {
            assert_eq!(consensus.name().parse(), Ok(consensus));
            // Data folders of earlier builds are matched by the part before the version.
            let (name, _) = consensus.wire_protocol().split_once('/').expect("it has a version");
            assert_eq!(name, consensus.name());
        }
        assert_eq!("Raft".parse::<Consensus>(), Err("expected raft or paxos".to_owned()));
    }
}
