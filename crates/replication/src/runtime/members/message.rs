//! The peer messages that forward a membership change to the leader.

use althing_core::Ballot;
use althing_core::codec::{DecodeError, Reader, Writer};

use super::change::{MemberChange, MemberChangeRejection};

/// A peer message about a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberChangeMessage {
    /// A request to the presumed leader.
    Request { number: u64, change: MemberChange },
    /// The leader's response. Other nodes ignore requests.
    Response { number: u64, response: MemberChangeResponse },
}

/// The leader's response to a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberChangeResponse {
    /// The ballot of the responding leader.
    pub(crate) ballot: Ballot,
    pub(crate) decision: ChangeDecision,
}

/// The leader's immediate decision on a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeDecision {
    /// The change is in the leader's log. The requester must wait for it to commit.
    Proposed,
    /// The leader cannot start a change now. The requester should retry.
    Retry,
    /// The change is invalid or unsafe.
    Rejected(MemberChangeRejection),
}

impl MemberChangeMessage {
    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Request { number, change } => {
                writer.u8(1);
                writer.u64(*number);
                change.encode(writer);
            }
            Self::Response { number, response: MemberChangeResponse { ballot, decision } } => {
                writer.u8(2);
                writer.u64(*number);
                writer.ballot(*ballot);
                match decision {
                    ChangeDecision::Proposed => writer.u8(1),
                    ChangeDecision::Retry => writer.u8(2),
                    ChangeDecision::Rejected(error) => {
                        writer.u8(3);
                        error.encode(writer);
                    }
                }
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let tag = reader.u8()?;
        let number = reader.u64()?;
        Ok(match tag {
            1 => Self::Request { number, change: MemberChange::decode(reader)? },
            2 => {
                let ballot = reader.ballot()?;
                let decision = match reader.u8()? {
                    1 => ChangeDecision::Proposed,
                    2 => ChangeDecision::Retry,
                    3 => ChangeDecision::Rejected(MemberChangeRejection::decode(reader)?),
                    tag => return Err(DecodeError::UnknownTag { what: "verdict", tag }),
                };
                Self::Response { number, response: MemberChangeResponse { ballot, decision } }
            }
            tag => return Err(DecodeError::UnknownTag { what: "membership message", tag }),
        })
    }
}

#[cfg(test)]
mod tests {
    use althing_core::NodeId;

    use super::*;

    #[test]
    fn messages_round_trip() {
        let node = NodeId::new(7).expect("not zero");
        let response = |decision| MemberChangeMessage::Response {
            number: 3,
            response: MemberChangeResponse { ballot: Ballot::new(4, node), decision },
        };
        for message in [
            MemberChangeMessage::Request { number: 9, change: MemberChange::Remove { node } },
            response(ChangeDecision::Proposed),
            response(ChangeDecision::Retry),
            response(ChangeDecision::Rejected(MemberChangeRejection::Unhealthy)),
        ] {
            let mut bytes = Vec::new();
            message.encode(&mut Writer(&mut bytes));
            for cut in 0..bytes.len() {
                assert!(MemberChangeMessage::decode(&mut Reader::new(&bytes[..cut])).is_err());
            }
            assert_eq!(MemberChangeMessage::decode(&mut Reader::new(&bytes)), Ok(message));
        }
    }
}
