//! Selects a planted bug in any of the simulated crates.

use std::fmt;

use althing_consensus::replication;
use althing_keyspace::planted as keyspace;
use althing_storage::planted as storage;

/// A bug that can be planted in one of the simulated crates. It has no effect without the feature
/// `planted-bugs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A bug in Raft or Multi-Paxos.
    Consensus(replication::Bug),
    /// A bug in the write-ahead log or the snapshot store.
    Storage(storage::Bug),
    /// A bug in the state machine.
    Keyspace(keyspace::Bug),
    /// A bug in the simulated server's driver code.
    Server(ServerBug),
}

/// A bug that can be planted in the driver of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerBug {
    /// Messages are sent before the writes that they depend on are durable.
    SendsEarly,
    /// A write is reported as durable as soon as it starts.
    PersistsEarly,
    /// A read is served before its read index is applied.
    ReadsEarly,
    /// A restarted server reuses request IDs from before the restart.
    ReusesNumbers,
    /// Proposals that a snapshot may cover are reported as not applied.
    RefusesUnknown,
    /// A received snapshot is not loaded into the state machine.
    InstallsNothing,
    /// The lease timers start at the election, before earlier entries are applied.
    TimesEarly,
    /// A keep-alive is acknowledged without confirming the leadership.
    RenewsUnconfirmed,
    /// A restarted server ignores its stored lease promise, and may vote too early.
    ForgetsLoyalty,
    /// A member reports log positions to its peers that are not durable yet.
    TellsUndurable,
    /// Peers accept a node whose log was rolled back.
    IgnoresHoldings,
}

impl Bug {
    pub(crate) const fn as_consensus_bug(self) -> Option<replication::Bug> {
        match self {
            Self::Consensus(bug) => Some(bug),
            Self::Storage(_) | Self::Keyspace(_) | Self::Server(_) => None,
        }
    }
}

/// Sets the thread-local planted bug of the storage and keyspace crates, which take no options.
pub(crate) fn plant(_bug: Option<Bug>) {
    #[cfg(feature = "planted-bugs")]
    {
        storage::plant(match _bug {
            Some(Bug::Storage(bug)) => Some(bug),
            _ => None,
        });
        keyspace::plant(match _bug {
            Some(Bug::Keyspace(bug)) => Some(bug),
            _ => None,
        });
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consensus(bug) => write!(f, "consensus {bug:?}"),
            Self::Storage(bug) => write!(f, "log {bug:?}"),
            Self::Keyspace(bug) => write!(f, "keyspace {bug:?}"),
            Self::Server(bug) => write!(f, "server {bug:?}"),
        }
    }
}

impl From<replication::Bug> for Bug {
    fn from(bug: replication::Bug) -> Self {
        Self::Consensus(bug)
    }
}

impl From<storage::Bug> for Bug {
    fn from(bug: storage::Bug) -> Self {
        Self::Storage(bug)
    }
}

impl From<keyspace::Bug> for Bug {
    fn from(bug: keyspace::Bug) -> Self {
        Self::Keyspace(bug)
    }
}

impl From<ServerBug> for Bug {
    fn from(bug: ServerBug) -> Self {
        Self::Server(bug)
    }
}
