//! What travels between two peers: the messages of the transfer, and those about the peers.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_swarm::Message;

/// Its tags continue those of [`Message`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Transfer(Message),
    /// The server has dialled, as the receiver's call with this number has asked it to. The
    /// server's [`Message::Hello`] follows.
    CallBack(u64),
    /// Asks a source whether its files still are what it shares. One of version 0.2 hangs up.
    AskChanged,
    /// The answer to that.
    Changed(bool),
}

impl Frame {
    pub(super) fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Transfer(message) => message.encode(writer),
            Self::CallBack(call) => {
                writer.u8(9);
                writer.u64(*call);
            }
            Self::AskChanged => writer.u8(10),
            Self::Changed(has_changed) => {
                writer.u8(11);
                writer.bool(*has_changed);
            }
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            9 => Self::CallBack(reader.u64()?),
            10 => Self::AskChanged,
            11 => Self::Changed(reader.bool()?),
            _ => Self::Transfer(Message::decode(&mut Reader::new(bytes))?),
        })
    }
}
