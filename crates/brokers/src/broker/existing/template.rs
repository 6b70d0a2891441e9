//! A name in a URL, with the placeholders `{queue}` and `{key}`.

use althing_engine_api::{EngineUrl, Error, ErrorKind};

const QUEUE: &str = "{queue}";
const KEY: &str = "{key}";

#[derive(Clone, Debug)]
pub(crate) struct Template {
    option: &'static str,
    /// The text up to `{key}`, and the text after it.
    parts: (String, Option<String>),
}

impl Template {
    pub(crate) fn take(url: &mut EngineUrl, option: &'static str) -> Result<Option<Self>, Error> {
        url.take(option).map(|text| Self::new(option, &text)).transpose()
    }

    pub(crate) fn new(option: &'static str, text: &str) -> Result<Self, Error> {
        if text.replace(QUEUE, "").replacen(KEY, "", 1).contains(['{', '}']) {
            let message = format!("the option `{option}` has an unknown placeholder");
            return Err(Error::new(ErrorKind::Input, message)
                .with_hint("use `{queue}`, and in a subject or routing key one `{key}`"));
        }
        let parts = match text.split_once(KEY) {
            Some((before, after)) => (before.to_owned(), Some(after.to_owned())),
            None => (text.to_owned(), None),
        };
        Ok(Self { option, parts })
    }

    /// Fails if the name depends on the key.
    pub(crate) fn without_key(self) -> Result<Self, Error> {
        if self.parts.1.is_none() {
            return Ok(self);
        }
        let message = format!("the option `{}` cannot have `{{key}}`", self.option);
        Err(Error::new(ErrorKind::Input, message))
    }

    /// Returns the name for `queue`, with `key` in place of `{key}`.
    pub(crate) fn fill(&self, queue: &str, key: &str) -> String {
        let before = self.parts.0.replace(QUEUE, queue);
        match &self.parts.1 {
            Some(after) => before + key + &after.replace(QUEUE, queue),
            None => before,
        }
    }

    /// Returns the name for `queue` of a template [without a key](Self::without_key).
    pub(crate) fn name(&self, queue: &str) -> String {
        self.fill(queue, "")
    }
}

#[cfg(any(feature = "amqp", feature = "nats"))]
impl Template {
    #[cfg(feature = "nats")]
    pub(crate) fn has_queue(&self) -> bool {
        self.name("a") != self.name("b")
    }

    /// Returns the name for one message.
    pub(crate) fn address(&self, queue: &str, key: Option<&str>) -> Result<String, Error> {
        if self.parts.1.is_some() && key.is_none() {
            let message =
                format!("the option `{}` needs a key, and the message has none", self.option);
            return Err(Error::new(ErrorKind::Input, message));
        }
        Ok(self.fill(queue, key.unwrap_or_default()))
    }

    /// Returns the part of `name` that is in the place of `{key}`, or an empty string if the
    /// template has no `{key}`. Returns `None` if `name` does not belong to `queue`.
    pub(crate) fn key_in<'a>(&self, queue: &str, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_prefix(&self.parts.0.replace(QUEUE, queue))?;
        match &self.parts.1 {
            Some(after) => rest.strip_suffix(&after.replace(QUEUE, queue)),
            None => rest.is_empty().then_some(rest),
        }
    }
}

#[cfg(all(test, feature = "nats"))]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_text_and_is_found_again() {
        let template = Template::new("subject", "a.{queue}.{key}.{queue}").expect("it is valid");
        assert_eq!(template.fill("q", "{queue}"), "a.q.{queue}.q");
        assert_eq!(template.key_in("q", "a.q.7.q"), Some("7"));
        assert_eq!(template.key_in("r", "a.q.7.q"), None);
        assert!(template.address("q", None).is_err() && template.without_key().is_err());
        for invalid in ["{Queue}", "${queue", "{key}.{key}"] {
            assert!(Template::new("subject", invalid).is_err(), "{invalid}");
        }
    }
}
