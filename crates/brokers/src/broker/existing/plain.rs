//! The parts of a message as other clients of a broker write and read them.

use althing_engine_api::queue::Message;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// The headers that hold the ID and the key where a broker has no field for them.
#[derive(Clone, Debug)]
pub(crate) struct Fields {
    pub(crate) id: Option<String>,
    pub(crate) key: Option<String>,
}

impl Fields {
    /// Returns the header that `option` names, or `default`. An empty name means none.
    pub(crate) fn take(url: &mut EngineUrl, option: &str, default: &str) -> Option<String> {
        Some(url.take(option).unwrap_or_else(|| default.to_owned())).filter(|it| !it.is_empty())
    }

    /// Returns the headers to send.
    pub(crate) fn headers<'a>(
        &'a self,
        message: &'a Message,
    ) -> Result<impl Iterator<Item = (&'a str, &'a str)>, Error> {
        let mut own = [None, None];
        let fields = [("id", &self.id, &message.id), ("key", &self.key, &message.key)];
        for (slot, (what, name, value)) in own.iter_mut().zip(fields) {
            let Some(name) = name else { continue };
            match message.headers.get(name) {
                None => *slot = value.as_deref().map(|value| (&**name, value)),
                same if same == value.as_ref() => {}
                Some(_) => {
                    let text = format!("consumers would take the header `{name}` for the {what}");
                    return Err(Error::new(ErrorKind::Input, text)
                        .with_hint(format!("rename it, or add `{what}-header=NAME` to the URL")));
                }
            }
        }
        let headers = message.headers.iter().map(|(name, value)| (&**name, &**value));
        Ok(own.into_iter().flatten().chain(headers))
    }

    /// Adds a received header to `message`.
    pub(crate) fn read(&self, message: &mut Message, name: &str, value: &[u8]) {
        let value = text(value);
        if self.id.as_deref() == Some(name) {
            message.id = Some(value).filter(|it| !it.is_empty());
        } else if self.key.as_deref() == Some(name) {
            message.key = Some(value).filter(|it| !it.is_empty());
        } else {
            message.headers.insert(name.to_owned(), value);
        }
    }
}

/// Returns `bytes` as they are if they are text, and otherwise percent-encoded.
pub(crate) fn text(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => percent_encode(bytes, ESCAPED).to_string(),
    }
}
