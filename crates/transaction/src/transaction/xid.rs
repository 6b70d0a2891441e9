//! XA branch names (XIDs), as MySQL and MariaDB list and accept them.

use std::fmt;

use super::id::BranchId;

/// The format ID of Althing's branches.
pub(super) const FORMAT_ID: &str = "1634497640";

/// Lists prepared branches with their names encoded as text, because a name can hold any bytes.
/// MariaDB executes only the first comment, and MySQL only the second.
pub(super) const XA_RECOVER_QUERY: &str =
    "XA RECOVER /*M!100303 FORMAT='SQL' */ /*!50705 CONVERT XID */";

/// The name of a prepared branch. It displays as an SQL literal.
pub(super) struct Xid<'a> {
    format: &'a str,
    global: Vec<u8>,
    qualifier: Vec<u8>,
}

impl<'a> Xid<'a> {
    /// Parses a row of [`XA_RECOVER_QUERY`].
    pub(super) fn parse(row: &'a [String]) -> Option<Self> {
        let [format, global_length, _, data] = row else { return None };
        // MariaDB uses hexadecimal for any name that contains a quote.
        let quoted = || data.split('\'').skip(1).step_by(2).collect::<String>();
        let bytes = match data.as_bytes() {
            [b'0', b'x', ..] => hex::decode(&data[2..]).ok()?,
            [b'X', b'\'', ..] => hex::decode(quoted()).ok()?,
            [b'\'', ..] => quoted().into_bytes(),
            // Older servers execute neither comment.
            raw => raw.to_vec(),
        };
        let (global, qualifier) = bytes.split_at_checked(global_length.parse().ok()?)?;
        Some(Self { format, global: global.to_vec(), qualifier: qualifier.to_vec() })
    }

    /// Returns the branch ID, if Althing prepared the branch.
    pub(super) fn branch(&self) -> Option<BranchId> {
        let global = str::from_utf8(&self.global);
        let qualifier = str::from_utf8(&self.qualifier);
        BranchId::from_xid(global.ok()?, qualifier.ok()?).filter(|_| self.format == FORMAT_ID)
    }
}

impl fmt::Display for Xid<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in [&self.global, &self.qualifier] {
            write!(f, "X'{}',", hex::encode_upper(part))?;
        }
        f.write_str(self.format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encodings_of_all_servers_give_the_same_name() {
        for data in ["0x616263", "X'6162',X'63',7", "'ab','c',7", "abc"] {
            let row = ["7", "2", "1", data].map(str::to_owned);
            assert_eq!(Xid::parse(&row).expect(data).to_string(), "X'6162',X'63',7");
        }
    }
}
