//! The totals of a group.

use althing_engine_api::Error;

use super::layout::numbers;

/// Ends the totals. A head without it has [format 1](super::migration).
const SUFFIX: &str = ".held";

/// A change by an operator is conditional on its revision.
#[derive(Clone, Debug, Default)]
pub(super) struct Head {
    /// It lacks [`Self::tallied`].
    pub(super) done: u64,
    /// The done messages that have only raised [a tally](super::totals).
    pub(super) tallied: u64,
    pub(super) purged: u64,
    /// That of its last write.
    pub(super) revision: i64,
    /// That of the whole store when it was read.
    pub(super) read_at: i64,
}

impl Head {
    /// Returns `None` for a head that needs [the migration](super::migration).
    pub(super) fn decode(value: &[u8], revision: i64) -> Result<Option<Self>, Error> {
        let Some(totals) = value.strip_suffix(SUFFIX.as_bytes()) else { return Ok(None) };
        let [done, purged] = numbers(totals)?;
        Ok(Some(Self { done, purged, revision, ..Self::default() }))
    }

    pub(super) fn encode(&self) -> String {
        format!("{:x}.{:x}{SUFFIX}", self.done, self.purged)
    }

    pub(super) const fn all_done(&self) -> u64 {
        self.done + self.tallied
    }
}
