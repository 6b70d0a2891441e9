//! Parses and formats permissions: an access type and a key range.

use althing_etcd_api::authpb::{Permission, permission::Type};
use clap::{Args, ValueEnum};

use crate::commands::kv::keys::prefix_end;
use crate::failure::Failure;

/// The access type of a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Access {
    Read,
    Write,
    Readwrite,
}

impl Access {
    /// Returns the name of a permission's access type.
    pub(crate) fn name(permission: &Permission) -> &'static str {
        match permission.perm_type() {
            Type::Read => "read",
            Type::Write => "write",
            Type::Readwrite => "readwrite",
        }
    }
}

/// The key range of a permission.
#[derive(Args, Clone, Debug)]
pub(crate) struct RangeArguments {
    /// Key, or first key of the range
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    key: String,
    /// End of the range, exclusive
    #[arg(value_name = "END")]
    end: Option<String>,
    /// Select all keys that begin with KEY; all keys if KEY is empty
    #[arg(long, conflicts_with = "end")]
    prefix: bool,
    /// Select KEY and all keys after it
    #[arg(long, conflicts_with_all = ["end", "prefix"])]
    from_key: bool,
}

impl RangeArguments {
    /// Returns the key and the range end as the etcd API encodes them.
    pub(crate) fn range(&self) -> Result<(Vec<u8>, Vec<u8>), Failure> {
        // Keys cannot be empty, so the smallest key is one zero byte.
        let is_all = self.key.is_empty() && (self.prefix || self.from_key);
        let key = if is_all { vec![0] } else { self.key.clone().into_bytes() };
        let end = match &self.end {
            _ if self.from_key => vec![0],
            _ if self.prefix && !is_all => prefix_end(&key),
            _ if is_all => vec![0],
            Some(end) => end.clone().into_bytes(),
            None => Vec::new(),
        };
        if key.is_empty() && !self.prefix && !self.from_key {
            return Err(Failure::usage("the key is empty")
                .hint("give a key, or use --prefix \"\" for all keys"));
        }
        if self.end.is_some() && end <= key {
            return Err(Failure::usage("the range ends before it begins")
                .hint("END is the first key after the range"));
        }
        Ok((key, end))
    }
}

/// Formats the key range of a permission for display.
pub(crate) fn format_range(permission: &Permission) -> String {
    let show = crate::output::printable;
    let key = &permission.key;
    let end = &permission.range_end;
    match &end[..] {
        [] => show(key),
        [0] if key.is_empty() || key[..] == [0] => "all keys".to_owned(),
        [0] => format!("{} and all after it", show(key)),
        _ if prefix_end(key) == end[..] => format!("{}*", show(key)),
        _ => format!("{} up to {}", show(key), show(end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(key: &str, end: Option<&str>, prefix: bool, from_key: bool) -> RangeArguments {
        RangeArguments { key: key.to_owned(), end: end.map(str::to_owned), prefix, from_key }
    }

    #[test]
    fn ranges_are_encoded_for_the_api_and_formatted_for_display() {
        for (given, key, end, shown) in [
            (arguments("a", None, false, false), "a", "", "a"),
            (arguments("a", Some("c"), false, false), "a", "c", "a up to c"),
            (arguments("a/", None, true, false), "a/", "a0", "a/*"),
            (arguments("a", None, false, true), "a", "\0", "a and all after it"),
            (arguments("", None, true, false), "\0", "\0", "all keys"),
        ] {
            let (found, found_end) = given.range().expect("the range is valid");
            assert_eq!((found.as_slice(), found_end.as_slice()), (key.as_bytes(), end.as_bytes()));
            let key = found.into();
            let range_end = found_end.into();
            assert_eq!(format_range(&Permission { perm_type: 0, key, range_end }), shown);
        }
        assert!(arguments("", None, false, false).range().is_err());
        assert!(arguments("b", Some("a"), false, false).range().is_err());
    }
}
