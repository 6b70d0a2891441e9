//! Transaction and branch IDs. Their text forms are stored in databases and decision logs.

use std::fmt;
use std::str::FromStr;

use althing_engine_api::{Error, ErrorKind};

/// The globally unique ID of a transaction.
///
/// The ID identifies the decision log that records the outcome. A coordinator with another log
/// therefore never mistakes a missing record for an abort.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    /// The ID of the decision log.
    pub(crate) log_id: u64,
    /// Has new random bits each time a manager starts or is fenced, so that IDs stay unique.
    pub(crate) run: u64,
    /// Sequence number within the run.
    pub(crate) number: u64,
}

/// Identifies one database's branch of a transaction. The names of its prepared transaction and its
/// commit marker derive from it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BranchId {
    pub(crate) transaction: TransactionId,
    /// Branch number, starting at 1.
    pub(crate) branch: u64,
    /// The last agent's database, if there is one. Only PostgreSQL stores it in the branch name.
    pub(crate) decider: Option<String>,
}

/// Prefix of the names of Althing's prepared transactions.
const GID_PREFIX: &str = "althing:";

impl BranchId {
    /// Returns the name of the prepared transaction in PostgreSQL, which allows 199 bytes.
    pub(crate) fn gid(&self) -> String {
        let decider = self.decider.as_ref().map_or_else(String::new, |name| format!("@{name}"));
        format!("{GID_PREFIX}{}{decider}", self.marker())
    }

    /// Returns the ID of this branch's commit marker.
    pub(crate) fn marker(&self) -> String {
        format!("{}:{}", self.transaction, self.branch)
    }

    /// Parses the output of [`Self::gid`]. Returns `None` for names from other programs.
    pub(crate) fn parse(gid: &str) -> Option<Self> {
        let (transaction, rest) = gid.strip_prefix(GID_PREFIX)?.split_once(':')?;
        match rest.split_once('@') {
            Some((branch, decider)) => Some(Self {
                decider: Some(decider.to_owned()),
                ..Self::from_xid(transaction, branch)?
            }),
            None => Self::from_xid(transaction, rest),
        }
    }

    /// Parses the two parts of an XA name. MySQL allows 64 bytes for each.
    pub(crate) fn from_xid(transaction: &str, branch: &str) -> Option<Self> {
        let transaction = transaction.parse().ok()?;
        let branch = branch.parse().ok()?;
        Some(Self { transaction, branch, decider: None })
    }
}

impl TransactionId {
    /// Maximum branches of a transaction.
    pub(crate) const BRANCHES_MAX: u64 = 64;

    /// Returns every marker ID that the transaction can have. Markers are looked up by exact ID,
    /// because not every server can use an index for a prefix search.
    pub(crate) fn possible_markers(self) -> Vec<String> {
        let parts = (1..=Self::BRANCHES_MAX).map(|branch| format!("{self}:{branch}"));
        parts.chain([self.last_agent_marker()]).collect()
    }

    /// Returns the ID of the last agent's commit marker.
    pub(crate) fn last_agent_marker(self) -> String {
        format!("{self}:last")
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log_id, run, number } = self;
        write!(f, "{log_id:016x}-{run:016x}-{number:x}")
    }
}

impl fmt::Debug for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for TransactionId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || Error::new(ErrorKind::Input, format!("invalid transaction ID `{text}`"));
        let mut parts = text.split('-').map(|part| u64::from_str_radix(part, 16));
        let mut part = || parts.next().and_then(Result::ok).ok_or_else(invalid);
        let id = Self { log_id: part()?, run: part()?, number: part()? };
        // Accepts only the canonical form, so that a parsed ID formats to the same text.
        if id.to_string() == text { Ok(id) } else { Err(invalid()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_the_length_limits_and_round_trip() {
        let transaction = TransactionId { log_id: u64::MAX, run: u64::MAX, number: u64::MAX };
        for decider in [None, Some("a".repeat(24))] {
            let branch = BranchId { transaction, branch: u64::MAX, decider };
            assert_eq!(BranchId::parse(&branch.gid()).as_ref(), Some(&branch));
            assert!(branch.gid().len() <= 199 && transaction.to_string().len() <= 64);
            assert!(branch.marker().len() <= 120);
        }
        for foreign in ["", "other", "althing:", "althing:1-2-3:1", "althing:x:1"] {
            assert_eq!(BranchId::parse(foreign), None, "{foreign}");
        }
        assert!("".parse::<TransactionId>().is_err());
    }
}
