//! Periodic peer probes that measure round-trip times and report log positions.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Index, NodeId, Time};

/// A peer message that measures the round-trip time, including the delay in both drivers. It also
/// reports the sender's log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// Requests an immediate response. The sender's log ends at `last`, and is committed and
    /// durable up to `held`.
    Request { number: u64, held: Index, last: Index },
    /// The response to the probe with this number.
    Response { number: u64 },
}

/// The position of the local log that probes report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogPosition {
    /// The last index that is both committed and durable.
    pub(crate) held: Index,
    /// The last index of the log.
    pub(crate) last: Index,
}

/// Schedules probes and matches their responses.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    next_round_at: Time,
    number: u64,
    /// The number and send time of the outstanding probe for each peer.
    outstanding: BTreeMap<NodeId, (u64, Time)>,
}

impl Probes {
    /// Interval between probes.
    const INTERVAL: Duration = Duration::from_secs(1);

    /// Creates the schedule. The starting number `first` must differ between runs.
    pub(crate) fn new(first: u64) -> Self {
        Self { number: first, ..Self::default() }
    }

    /// Whether the next round of probes is due.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        now >= self.next_round_at
    }

    /// Starts a new round and returns the probes to send. Unanswered probes of the previous round
    /// are discarded.
    pub(crate) fn start_round(
        &mut self,
        now: Time,
        LogPosition { held, last }: LogPosition,
        peers: impl IntoIterator<Item = NodeId>,
    ) -> Vec<(NodeId, Probe)> {
        self.next_round_at = now + Self::INTERVAL;
        self.number = self.number.wrapping_add(1);
        let number = self.number;
        self.outstanding = peers.into_iter().map(|peer| (peer, (number, now))).collect();
        self.outstanding.keys().map(|peer| (*peer, Probe::Request { number, held, last })).collect()
    }

    /// Returns the round-trip time if the response matches the outstanding probe.
    pub(crate) fn on_response(&mut self, now: Time, from: NodeId, number: u64) -> Option<Duration> {
        let (_, since) = self.outstanding.remove(&from).filter(|(sent, _)| *sent == number)?;
        Some(now.since(since))
    }
}

impl Probe {
    pub(crate) fn encode(self, writer: &mut Writer<'_>) {
        match self {
            Self::Request { number, held, last } => {
                writer.u8(1);
                writer.u64(number);
                writer.index(held);
                writer.index(last);
            }
            Self::Response { number } => {
                writer.u8(2);
                writer.u64(number);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => {
                let number = reader.u64()?;
                let held = reader.index()?;
                let last = reader.index()?;
                Ok(Self::Request { number, held, last })
            }
            2 => Ok(Self::Response { number: reader.u64()? }),
            tag => Err(DecodeError::UnknownTag { what: "probe", tag }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::tests::node;

    #[test]
    fn only_the_first_response_to_the_latest_probe_is_measured() {
        let mut probes = Probes::new(7);
        assert!(probes.is_due(Time::ZERO));
        let held = Index(5);
        let last = Index(6);
        let sent = probes.start_round(Time::ZERO, LogPosition { held, last }, [node(2), node(3)]);
        let probe = Probe::Request { number: 8, held, last };
        assert_eq!(sent, [2, 3].map(|peer| (node(peer), probe)));
        assert!(!probes.is_due(Time::ZERO));
        let later = Time::ZERO + Duration::from_millis(3);
        assert_eq!(probes.on_response(later, node(2), 8), Some(Duration::from_millis(3)));
        assert_eq!(probes.on_response(later, node(2), 8), None, "a duplicate response is ignored");
        let next = Time::ZERO + Probes::INTERVAL;
        assert!(probes.is_due(next));
        probes.start_round(next, LogPosition { held, last }, [node(2), node(3)]);
        assert_eq!(probes.on_response(next, node(3), 8), None, "an old response is ignored");
    }

    #[test]
    fn probes_round_trip() {
        let request = Probe::Request { number: 1, held: Index(3), last: Index(4) };
        for probe in [request, Probe::Response { number: 2 }] {
            let mut bytes = Vec::new();
            probe.encode(&mut Writer(&mut bytes));
            assert_eq!(Probe::decode(&mut Reader::new(&bytes)), Ok(probe));
        }
    }
}
