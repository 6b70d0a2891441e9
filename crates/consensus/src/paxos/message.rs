//! The phase 1 messages of Multi-Paxos and their encoding.

use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Acceptance, Ballot, Entry, Index, LogId, decode_entries, encode_entries};

use crate::replication::{self, Body, Protocol, require_contiguous};

/// The phase 1 messages between candidates and acceptors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionMessage {
    /// Pre-candidate → voters: checks whether they would support it, without raising any ballot.
    PreVote {
        /// The ids of the sender's log entries.
        summary: LogSummary,
    },
    /// Candidate → acceptors: requests a promise and the accepted entries (phase 1a).
    Prepare {
        /// The ids of the sender's log entries.
        summary: LogSummary,
        /// True for a leadership transfer, which overrides leader stickiness.
        is_transfer: bool,
    },
    /// Candidate → acceptor: requests the next part of a promise that did not fit into one message.
    More {
        /// The last index received.
        after: Index,
    },
    /// Acceptor → candidate: the promise and the accepted entries (phase 1b). The promise is
    /// durable before it is sent.
    Promise(Promise),
    /// Acceptor → candidate: rejects `Prepare`. The message's epoch is the higher promised ballot.
    Outbid,
}

/// The entries that an acceptor has accepted and the candidate lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The index up to which both logs match, or up to which earlier parts were sent.
    pub previous: Index,
    /// The acceptor's entries after `previous`.
    pub entries: Vec<Entry>,
    /// Whether more entries follow in another part.
    pub more: bool,
    /// The acceptor's commit index.
    pub commit: Index,
    /// The ballots under which the acceptor accepted entries again.
    pub acceptances: Vec<Acceptance>,
}

/// The ids of all entries of a log, run-length encoded by ballot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// The last compacted entry.
    pub begin: LogId,
    /// The last id of each run of entries with the same ballot, in order.
    pub runs: Vec<LogId>,
}

impl LogSummary {
    /// Returns the id of the last entry.
    pub(super) fn last(&self) -> LogId {
        self.runs.last().copied().unwrap_or(self.begin)
    }

    /// Returns the ballot in the id of the entry at `index`.
    pub(super) fn ballot_at(&self, index: Index) -> Option<Ballot> {
        if index == self.begin.index {
            return Some(self.begin.ballot);
        }
        let after = index > self.begin.index;
        let run = self.runs.iter().find(|run| after && run.index >= index)?;
        Some(run.ballot)
    }
}

impl replication::ElectionMessage for ElectionMessage {
    fn is_disruptive(&self) -> bool {
        matches!(self, Self::PreVote { .. } | Self::Prepare { is_transfer: false, .. })
    }

    fn is_vote_request(&self) -> bool {
        matches!(self, Self::PreVote { .. } | Self::Prepare { .. })
    }

    fn stale_epoch_reply<P: Protocol<ElectionMessage = Self>>(&self) -> Option<Body<P>> {
        match self {
            Self::PreVote { .. } => Some(Body::PreVoteReply { granted: false }),
            Self::Prepare { .. } => Some(Body::ElectionMessage(Self::Outbid)),
            Self::More { .. } | Self::Promise(_) | Self::Outbid => None,
        }
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::PreVote { summary } => {
                writer.u8(31);
                encode_summary(summary, writer);
            }
            Self::Prepare { summary, is_transfer } => {
                writer.u8(32);
                writer.bool(*is_transfer);
                encode_summary(summary, writer);
            }
            Self::More { after } => {
                writer.u8(33);
                writer.index(*after);
            }
            Self::Promise(Promise { previous, entries, more, commit, acceptances }) => {
                writer.u8(34);
                writer.index(*previous);
                writer.bool(*more);
                writer.index(*commit);
                let count = u32::try_from(acceptances.len())
                    .expect("at most one acceptance per leadership");
                writer.u32(count);
                for Acceptance { ballot, through } in acceptances {
                    writer.ballot(*ballot);
                    writer.index(*through);
                }
                encode_entries(entries, writer);
            }
            Self::Outbid => writer.u8(35),
        }
    }

    fn decode(tag: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match tag {
            31 => Self::PreVote { summary: decode_summary(reader)? },
            32 => {
                let is_transfer = reader.bool()?;
                Self::Prepare { summary: decode_summary(reader)?, is_transfer }
            }
            33 => Self::More { after: reader.index()? },
            34 => Self::Promise(decode_promise(reader)?),
            35 => Self::Outbid,
            tag => return Err(DecodeError::UnknownTag { what: "message", tag }),
        })
    }
}

fn encode_summary(LogSummary { begin, runs }: &LogSummary, writer: &mut Writer<'_>) {
    writer.log_id(*begin);
    writer.u32(u32::try_from(runs.len()).expect("at most one run per leadership"));
    runs.iter().for_each(|run| writer.log_id(*run));
}

fn decode_summary(reader: &mut Reader<'_>) -> Result<LogSummary, DecodeError> {
    let begin = reader.log_id()?;
    let count = reader.u32()? as usize;
    // A run takes 24 bytes, so a hostile count cannot reserve more than the input.
    let mut runs: Vec<LogId> = Vec::with_capacity(count.min(reader.remaining() / 24 + 1));
    for _ in 0..count {
        let run = reader.log_id()?;
        let before = runs.last().copied().unwrap_or(begin);
        if run.index <= before.index || run.ballot < before.ballot {
            return Err(DecodeError::Invalid { what: "log runs are not in ascending order" });
        }
        runs.push(run);
    }
    Ok(LogSummary { begin, runs })
}

fn decode_promise(reader: &mut Reader<'_>) -> Result<Promise, DecodeError> {
    let previous = reader.index()?;
    let more = reader.bool()?;
    let commit = reader.index()?;
    let count = reader.u32()? as usize;
    // An acceptance takes 24 bytes, so a hostile count cannot reserve more than the input.
    let mut acceptances = Vec::with_capacity(count.min(reader.remaining() / 24 + 1));
    for _ in 0..count {
        acceptances.push(Acceptance { ballot: reader.ballot()?, through: reader.index()? });
    }
    let entries = decode_entries(reader)?;
    require_contiguous(previous, &entries)?;
    if more && entries.is_empty() {
        return Err(DecodeError::Invalid { what: "a partial promise has no entries" });
    }
    Ok(Promise { previous, entries, more, commit, acceptances })
}

impl fmt::Display for LogSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}", self.begin)?;
        self.runs.iter().try_for_each(|run| write!(f, " {run}"))?;
        f.write_str("]")
    }
}

impl fmt::Display for ElectionMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PreVote { summary } => write!(f, "PreVote log={summary}"),
            Self::Prepare { summary, is_transfer } => {
                let is_transfer = if *is_transfer { " transfer" } else { "" };
                write!(f, "Prepare log={summary}{is_transfer}")
            }
            Self::More { after } => write!(f, "More after={after}"),
            Self::Promise(Promise { previous, entries, more, commit, acceptances }) => {
                write!(f, "Promise previous={previous} entries=[")?;
                for (position, entry) in entries.iter().enumerate() {
                    let space = if position == 0 { "" } else { " " };
                    write!(f, "{space}{}", entry.id)?;
                }
                write!(f, "] commit={commit}")?;
                for Acceptance { ballot, through } in acceptances {
                    write!(f, " accepted={through}@{ballot}")?;
                }
                f.write_str(if *more { " more" } else { "" })
            }
            Self::Outbid => f.write_str("Outbid"),
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_core::{NodeId, Payload, Random};

    use super::*;
    use crate::Message as _;
    use crate::paxos::Message;

    fn one_of_each() -> Vec<Message> {
        let ballot = |round| Ballot::new(round, NodeId::new(3).expect("not zero"));
        let id = |round, index| LogId::new(ballot(round), Index(index));
        let entry = |id| Entry { id, payload: Payload::Command(b"x"[..].into()) };
        let promise = Promise {
            previous: Index(4),
            entries: vec![entry(id(2, 5)), entry(id(7, 6))],
            more: true,
            commit: Index(3),
            acceptances: vec![Acceptance { ballot: ballot(8), through: Index(5) }],
        };
        let summary = LogSummary { begin: id(1, 2), runs: vec![id(2, 5), id(7, 6)] };
        let asks = [
            ElectionMessage::PreVote { summary: summary.clone() },
            ElectionMessage::Prepare { summary, is_transfer: true },
            ElectionMessage::More { after: Index(9) },
            ElectionMessage::Promise(promise),
            ElectionMessage::Outbid,
        ];
        asks.into_iter()
            .map(|ask| Message { epoch: ballot(9), body: Body::ElectionMessage(ask) })
            .collect()
    }

    #[test]
    fn messages_round_trip_and_survive_damage() {
        let mut random = Random::new(1);
        for message in one_of_each() {
            let mut bytes = Vec::new();
            message.encode(&mut Writer(&mut bytes));
            let mut reader = Reader::new(&bytes);
            assert_eq!(Message::decode(&mut reader).as_ref(), Ok(&message));
            assert_eq!(reader.finish(), Ok(()));
            for cut in 0..bytes.len() {
                let decoded = Message::decode(&mut Reader::new(&bytes[..cut]));
                assert!(decoded.is_err(), "{message} cut at {cut}");
            }
            for _ in 0..2_000 {
                let mut damaged = bytes.clone();
                let at = random.below(damaged.len() as u64) as usize;
                damaged[at] = random.next_u64() as u8;
                let _decoded = Message::decode(&mut Reader::new(&damaged));
            }
        }
    }

    #[test]
    fn a_summary_returns_the_ballot_of_every_index() {
        let ballot = |round| Ballot::new(round, NodeId::new(3).expect("not zero"));
        let id = |round, index| LogId::new(ballot(round), Index(index));
        let summary = LogSummary { begin: id(1, 2), runs: vec![id(2, 5), id(7, 6)] };
        let names = (1..=7).map(|index| summary.ballot_at(Index(index)).map(|known| known.round));
        let names: Vec<Option<u64>> = names.collect();
        assert_eq!(names, [None, Some(1), Some(2), Some(2), Some(2), Some(7), None]);
    }
}
