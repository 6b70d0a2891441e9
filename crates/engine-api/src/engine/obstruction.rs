//! Why a server that responds takes no writes.

/// Each variant has a line for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstruction {
    /// The server is set to be read-only, or is a replica with current data.
    ReadOnly(String),
    /// It is locked, full or cut off.
    Blocked(String),
    /// This login cannot tell.
    Hidden(String),
}

impl Obstruction {
    /// Returns that line.
    pub fn into_cause(self) -> String {
        let (Self::ReadOnly(cause) | Self::Blocked(cause) | Self::Hidden(cause)) = self;
        cause
    }
}
