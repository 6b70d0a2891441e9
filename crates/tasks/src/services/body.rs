//! Keeps bodies and results as JSON text, because `serde_json::Value` rounds numbers to 64 bits.

use std::collections::BTreeMap;

use althing_engine_api::{Error, ErrorKind};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, from_str};

/// A JSON object with unparsed values.
pub(super) type RawObject<'a> = BTreeMap<String, &'a RawValue>;

/// Returns compact JSON with sorted keys and unchanged numbers.
pub(super) fn normalize(json: &str) -> Result<Box<RawValue>, Error> {
    let value: &RawValue = from_str(json).map_err(invalid_json_error)?;
    // Readers limit the depth of a whole status, in which a body is on the fourth level.
    from_str::<Value>(&format!("[[[{value}]]]")).map_err(invalid_json_error)?;
    canonicalize(value).map_err(invalid_json_error)
}

/// Returns the fields of an object. `null` has none.
pub(super) fn fields(json: &RawValue) -> Option<RawObject<'_>> {
    from_str::<Option<RawObject<'_>>>(json.get()).ok().map(Option::unwrap_or_default)
}

pub(super) fn parse_with_rounding(json: &RawValue) -> Value {
    from_str(json.get()).unwrap_or_default()
}

pub(super) fn to_raw_json(value: &Value) -> Box<RawValue> {
    to_raw_value(value).expect("a value has a form in JSON")
}

/// Converts a JSON error. Omits any string that the parser quotes, because it can be a URL with a
/// password.
pub(super) fn invalid_json_error(error: serde_json::Error) -> Error {
    let mut cause = error.to_string();
    if let (Some(first), Some(last)) = (cause.find(" \""), cause.rfind('"')) {
        cause.replace_range(first..=last, "");
    }
    Error::new(ErrorKind::Input, format!("invalid JSON: {cause}"))
}

fn canonicalize(value: &RawValue) -> serde_json::Result<Box<RawValue>> {
    let json = value.get();
    match json.as_bytes().first() {
        Some(b'{') => {
            let fields = from_str::<RawObject<'_>>(json)?.into_iter();
            let fields = fields.map(|(key, value)| Ok((key, canonicalize(value)?)));
            to_raw_value(&fields.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
        }
        Some(b'[') => {
            let items = from_str::<Vec<&RawValue>>(json)?.into_iter().map(canonicalize);
            to_raw_value(&items.collect::<serde_json::Result<Vec<_>>>()?)
        }
        Some(b'"') => to_raw_value(&from_str::<String>(json)?),
        _ => Ok(value.to_owned()),
    }
}
