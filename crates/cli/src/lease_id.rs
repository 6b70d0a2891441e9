//! Parses and formats lease IDs. They are hexadecimal, as in `etcdctl`.

use serde_json::{Value, json};

use crate::input;

/// Parses a positive hexadecimal ID with an optional `0x` prefix.
pub(crate) fn parse(text: &str) -> Result<i64, String> {
    let normal = input::normalize(text);
    let digits = normal.strip_prefix("0x").unwrap_or(&normal);
    let is_hex = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = i64::from_str_radix(digits, 16).ok().filter(|id| is_hex && *id > 0);
    id.ok_or_else(|| {
        format!("invalid lease ID `{text}`; write a nonzero hex number, as in 694d5765fc71500b")
    })
}

/// Formats an ID as 16 hex digits.
pub(crate) fn show(id: i64) -> String {
    format!("{id:016x}")
}

/// Formats an ID as a JSON string, because many JSON parsers round 64-bit numbers. Zero becomes
/// `null`.
pub(crate) fn json(id: i64) -> Value {
    if id == 0 { Value::Null } else { json!(show(id)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_are_hex() {
        for (text, id) in [("1", 1), ("0x1f", 31), ("694D5765FC71500B", 0x694d_5765_fc71_500b)] {
            assert_eq!(parse(text), Ok(id), "{text}");
            assert_eq!(parse(&show(id)), Ok(id));
        }
        for text in ["", "0", "0x", "-1", "+1", "xyz", "8000000000000000", "1 2"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(json(0), Value::Null);
        assert_eq!(json(31), json!("000000000000001f"));
    }
}
