//! The name and the tags of a node, which are valid by their type.

use std::collections::BTreeMap;
use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};

/// The name of a node: 1 to 128 bytes, without spaces or control characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(Box<str>);

/// The keys and values that a node says about itself.
// It holds the lines `KEY=VALUE` in order, because each node keeps the tags of all others.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Tags(Box<str>);

/// Why a name or a tag is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid(String);

impl Name {
    /// Maximum length in bytes.
    pub const BYTES_MAX: usize = 128;

    /// # Errors
    /// The text is no name.
    pub fn new(text: &str) -> Result<Self, Invalid> {
        if is_word(text) && text.len() <= Self::BYTES_MAX {
            return Ok(Self(text.into()));
        }
        Err(Invalid(format!("the name {text:?} needs 1 to 128 bytes, without spaces")))
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        writer.bytes(self.0.as_bytes());
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::new(&reader.string(Self::BYTES_MAX)?).or(Err(DecodeError::Invalid { what: "name" }))
    }
}

impl Tags {
    /// Maximum size in bytes. Each tag counts its key, its value and two more.
    pub const BYTES_MAX: usize = 512;

    /// Returns the value of `key`.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|it| it.0 == key).map(|it| it.1)
    }

    /// Returns the keys and values, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once('='))
    }

    /// Returns these tags with each key set to its value, or removed for `None`.
    ///
    /// # Errors
    /// A key is empty or has a space, `,` or `=`, there is a control character, or the result
    /// is too large.
    pub fn changed<'a>(
        &'a self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Self, Invalid> {
        let mut tags = BTreeMap::from_iter(self.iter());
        for (key, value) in changes {
            if !is_word(key) || key.contains(['=', ',']) {
                return Err(Invalid(format!(
                    "the tag {key:?} needs a key without spaces, `,` or `=`"
                )));
            }
            match value {
                Some(value) if value.contains(char::is_control) => {
                    return Err(Invalid(format!("the tag {key:?} has a control character")));
                }
                Some(value) => tags.insert(key, value),
                None => tags.remove(key),
            };
        }
        let text: String = tags.iter().flat_map(|(key, value)| [key, "=", value, "\n"]).collect();
        match text.len() {
            ..=Self::BYTES_MAX => Ok(Self(text.into())),
            size => Err(Invalid(format!(
                "the tags take {size} bytes with 2 for each, and the limit is 512"
            ))),
        }
    }

    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        writer.bytes(self.0.as_bytes());
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let found = Self(reader.string(Self::BYTES_MAX)?.into());
        let none = Self::default();
        let valid = none.changed(found.iter().map(|(key, value)| (key, Some(value))));
        valid.ok().filter(|it| *it == found).ok_or(DecodeError::Invalid { what: "tags" })
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|it: char| it.is_whitespace() || it.is_control())
}

impl fmt::Debug for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Invalid {}

#[test]
fn tags_keep_any_text_as_a_value_and_refuse_what_would_be_ambiguous() {
    let none = Tags::default();
    let tags = none.changed([("z", Some("a=b, 名")), ("a", Some("")), ("b", Some("1"))]);
    let tags = tags.and_then(|it| it.changed([("b", None), ("c", None)])).expect("valid");
    assert_eq!(Vec::from_iter(tags.iter()), [("a", ""), ("z", "a=b, 名")]);
    let fits = "x".repeat(509);
    let long = "x".repeat(510);
    assert!(none.changed([("k", Some(&*fits))]).is_ok());
    for (key, value) in [("", "v"), ("a b", "v"), ("a=b", "v"), ("k", "v\nx=1"), ("k", &long)] {
        assert!(none.changed([(key, Some(value))]).is_err(), "{key:?}");
    }
}
