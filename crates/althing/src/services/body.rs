//! Keeps request bodies as JSON text, because `serde_json::Value` rounds numbers to 64 bits.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Result, Value, from_str};

/// A JSON object with unparsed values.
type Object<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the `body` field of a step or a reservation.
pub(super) fn branch_body(json: &str) -> Result<String> {
    let branch: Object<'_> = from_str(json)?;
    Ok(branch.get("body").map_or("null", |body| body.get()).to_owned())
}

/// Returns the bodies of all branches in the array `field` of an object.
pub(super) fn branch_bodies(json: &str, field: &str) -> Result<Vec<String>> {
    let document: Object<'_> = from_str(json)?;
    let branches: Vec<&RawValue> = from_str(document.get(field).map_or("[]", |it| it.get()))?;
    branches.into_iter().map(|branch| branch_body(branch.get())).collect()
}

/// Serializes `document` with these bodies in the branches of its array `field`.
pub(super) fn serialize_with_bodies(
    document: &impl Serialize,
    field: &str,
    bodies: &[String],
) -> Result<String> {
    let rounded = serde_json::to_string(document)?;
    let mut document: Object<'_> = from_str(&rounded)?;
    let mut branches: Vec<Object<'_>> = from_str(document[field].get())?;
    for (branch, body) in branches.iter_mut().zip(bodies) {
        branch.insert("body".to_owned(), from_str(body)?);
    }
    let branches = to_raw_value(&branches)?;
    document.insert(field.to_owned(), &branches);
    serde_json::to_string(&document)
}

/// Returns compact JSON with sorted keys and unchanged numbers. The text must have been parsed as a
/// [`Value`] before, which limits the depth of this recursion.
pub(super) fn canonical(json: &str) -> Result<String> {
    let nested = |value: &RawValue| RawValue::from_string(canonical(value.get())?);
    match json.as_bytes().first() {
        Some(b'{') => {
            let fields = from_str::<Object<'_>>(json)?.into_iter();
            let fields = fields.map(|(key, value)| Ok((key, nested(value)?)));
            serde_json::to_string(&fields.collect::<Result<BTreeMap<_, _>>>()?)
        }
        Some(b'[') => {
            let items = from_str::<Vec<&RawValue>>(json)?.into_iter().map(nested);
            serde_json::to_string(&items.collect::<Result<Vec<_>>>()?)
        }
        Some(b'"') => Ok(from_str::<Value>(json)?.to_string()),
        _ => Ok(json.to_owned()),
    }
}
