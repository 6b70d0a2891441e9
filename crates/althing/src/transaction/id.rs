use std::fmt;
use std::str::FromStr;

use crate::{Error, ErrorKind};

/// Names a transaction, everywhere and for ever.
///
/// It says whose decision log knows how the transaction ended, so that nobody else takes the
/// absence of a record for an abort.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    /// Names the decision log.
    pub(crate) owner: u64,
    /// Drawn by chance when the log was opened, so that no number is given twice.
    pub(crate) run: u64,
    /// Counts the transactions since then.
    pub(crate) number: u64,
}

/// Names the part of a transaction that one database has. It is the name of the prepared
/// transaction there, and of the row that says that it was committed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BranchId {
    pub(crate) transaction: TransactionId,
    /// Counts from one.
    pub(crate) branch: u64,
    /// The database that decides, where the log does not and the name has room for it.
    pub(crate) decider: Option<String>,
}

/// What every name in a database begins with.
const PREFIX: &str = "althing:";

impl BranchId {
    /// The name in PostgreSQL, which has room for 199 bytes.
    pub(crate) fn global(&self) -> String {
        let decider = self.decider.as_ref().map_or_else(String::new, |name| format!("@{name}"));
        format!("{PREFIX}{}{decider}", self.witness())
    }

    /// The row in the database that has this branch.
    pub(crate) fn witness(&self) -> String {
        format!("{}:{}", self.transaction, self.branch)
    }

    /// Reads what [`Self::global`] gives; `None` for what others have prepared.
    pub(crate) fn parse(global: &str) -> Option<Self> {
        let (transaction, rest) = global.strip_prefix(PREFIX)?.split_once(':')?;
        match rest.split_once('@') {
            Some((branch, decider)) => {
                Some(Self { decider: Some(decider.to_owned()), ..Self::of(transaction, branch)? })
            }
            None => Self::of(transaction, rest),
        }
    }

    /// Reads the two parts of a name in MySQL, which has room for 64 bytes in each.
    pub(crate) fn of(transaction: &str, branch: &str) -> Option<Self> {
        let (transaction, branch) = (transaction.parse().ok()?, branch.parse().ok()?);
        Some(Self { transaction, branch, decider: None })
    }
}

impl TransactionId {
    /// More parts no transaction has.
    pub(crate) const PARTS_MAX: u64 = 64;

    /// Every row that a part of it can have left. Each is looked for by its name: no index of every
    /// server's finds them by what they begin with.
    pub(crate) fn witnesses(self) -> Vec<String> {
        let parts = (1..=Self::PARTS_MAX).map(|branch| format!("{self}:{branch}"));
        parts.chain([self.last_witness()]).collect()
    }

    /// The row in the database that decides in place of the log.
    pub(crate) fn last_witness(self) -> String {
        format!("{self}:last")
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { owner, run, number } = self;
        write!(f, "{owner:016x}-{run:016x}-{number:x}")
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
        let wrong = || Error::new(ErrorKind::Input, format!("invalid transaction ID `{text}`"));
        let mut parts = text.split('-').map(|part| u64::from_str_radix(part, 16));
        let mut part = || parts.next().and_then(Result::ok).ok_or_else(wrong);
        let id = Self { owner: part()?, run: part()?, number: part()? };
        // Only the one way to write it, so that what was read is found again.
        if id.to_string() == text { Ok(id) } else { Err(wrong()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_and_are_read_back() {
        let transaction = TransactionId { owner: u64::MAX, run: u64::MAX, number: u64::MAX };
        for decider in [None, Some("a".repeat(24))] {
            let branch = BranchId { transaction, branch: u64::MAX, decider };
            assert_eq!(BranchId::parse(&branch.global()).as_ref(), Some(&branch));
            assert!(branch.global().len() <= 199 && transaction.to_string().len() <= 64);
            assert!(branch.witness().len() <= 120);
        }
        for foreign in ["", "other", "althing:", "althing:1-2-3:1", "althing:x:1"] {
            assert_eq!(BranchId::parse(foreign), None, "{foreign}");
        }
        assert!("".parse::<TransactionId>().is_err());
    }
}
