//! A value as Rust and Python exchange it.
//!
//! It is plain JSON. The types of Python that JSON lacks stand beside it, as a tree of the value's
//! shape. A node of that has the nodes of its `items`, or one node for `each` item.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, json};

type Types = serde_json::Value;

/// The field that has the types, in the text that Python writes.
const TYPES_FIELD: &str = "$types";
/// Holds a value that has no room for that field.
const VALUE_FIELD: &str = "$value";

/// Plain JSON, and the types of Python within it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Value {
    /// What Rust reads.
    pub json: Box<RawValue>,
    /// `None` if JSON has all its types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub types: Option<Types>,
}

impl Value {
    /// Reads the text that Python's codec has written.
    pub fn decode(text: &[u8]) -> serde_json::Result<Self> {
        let whole = Self::plain(serde_json::from_slice(text)?);
        if !whole.json.get().starts_with('{') {
            return Ok(whole);
        }

        let Fields(mut fields) = serde_json::from_str(whole.json.get())?;
        let mut take = |name: &str| {
            let index = fields.iter().position(|(field, _)| field == name)?;
            Some(fields.remove(index).1)
        };
        let Some(types) = take(TYPES_FIELD) else { return Ok(whole) };
        let json = take(VALUE_FIELD).unwrap_or_else(|| raw_object(&fields));
        Ok(Self { json, types: non_empty(serde_json::from_str(types.get())?) })
    }

    /// Reverses [`Self::decode`].
    pub fn encode(&self) -> String {
        let types = self.types.clone().unwrap_or_else(|| json!({}));
        format!(r#"{{"{VALUE_FIELD}":{},"{TYPES_FIELD}":{types}}}"#, self.json)
    }

    pub(super) const fn plain(json: Box<RawValue>) -> Self {
        Self { json, types: None }
    }

    pub(super) fn text(text: &str) -> Self {
        Self::plain(to_raw_value(text).expect("a text has a form in JSON"))
    }

    pub(super) fn list(items: Vec<Self>) -> Self {
        let json = to_raw_value(&Vec::from_iter(items.iter().map(|item| &item.json)));
        let numbered = items.into_iter().enumerate();
        let types = types_of(numbered.map(|(index, item)| (index.to_string(), item.types)));
        Self { json: json.expect("the items are JSON"), types }
    }

    pub(super) fn object(fields: Vec<(String, Self)>) -> Self {
        let types =
            types_of(fields.iter().map(|(name, field)| (name.clone(), field.types.clone())));
        let fields = Vec::from_iter(fields.into_iter().map(|(name, field)| (name, field.json)));
        Self { json: raw_object(&fields), types }
    }

    pub(super) fn items(&self) -> serde_json::Result<Vec<Self>> {
        let items: Vec<Box<RawValue>> = serde_json::from_str(self.json.get())?;
        let typed = |(index, json): (usize, _)| self.part(&index.to_string(), json);
        Ok(items.into_iter().enumerate().map(typed).collect())
    }

    pub(super) fn fields(&self) -> serde_json::Result<Vec<(String, Self)>> {
        let Fields(fields) = serde_json::from_str(self.json.get())?;
        let typed = |(name, json): (String, _)| (name.clone(), self.part(&name, json));
        Ok(fields.into_iter().map(typed).collect())
    }

    /// Gives `json` the types of the item with this name or index.
    pub(super) fn part(&self, name: &str, json: Box<RawValue>) -> Self {
        let node = |types: &Types| types.get("each").or_else(|| types["items"].get(name)).cloned();
        Self { json, types: self.types.as_ref().and_then(node) }
    }
}

/// Returns the node of a list or an object whose items have these nodes.
pub(super) fn types_of(items: impl Iterator<Item = (String, Option<Types>)>) -> Option<Types> {
    let items = Map::from_iter(items.filter_map(|(name, types)| Some((name, types?))));
    (!items.is_empty()).then(|| json!({ "items": items }))
}

fn non_empty(types: Types) -> Option<Types> {
    types.as_object().is_some_and(|node| !node.is_empty()).then_some(types)
}

fn raw_object(fields: &[(String, Box<RawValue>)]) -> Box<RawValue> {
    let fields = fields.iter().map(|(name, json)| format!("{}:{json}", Types::from(&**name)));
    let text = format!("{{{}}}", Vec::from_iter(fields).join(","));
    RawValue::from_string(text).expect("the fields are JSON")
}

/// The fields of an object in their order, which Python's `dict` keeps.
struct Fields(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
