//! The headers that a caller gives its steps. Their values are secret.

use std::collections::BTreeMap;
use std::fmt;

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::Message;
use reqwest::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

/// The headers that carry a trace. They reach every step, also a task.
pub const TRACE_HEADERS: [&str; 4] = ["traceparent", "tracestate", "baggage", "sentry-trace"];

/// The headers that tell the receiver where the body ends.
const FRAMING_HEADERS: [&str; 2] = ["content-length", "transfer-encoding"];

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Headers(pub(super) BTreeMap<String, String>);

impl Headers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Validates them, and puts the names in lower case.
    pub(super) fn normalize(&mut self) -> Result<(), Error> {
        let invalid = |message: String| Err(Error::new(ErrorKind::Input, message));
        let mut bytes = 0;

        for (name, value) in std::mem::take(&mut self.0) {
            // A whole line in place of the name has the value too, so this does not quote it.
            let Ok(name) = HeaderName::try_from(name) else {
                return invalid("a header's name is no single word of ASCII".to_owned());
            };
            if name.as_str().starts_with("althing-") || FRAMING_HEADERS.contains(&name.as_str()) {
                return invalid(format!("the coordinator sets the header `{name}` itself"));
            }
            if value.contains(char::is_control) || HeaderValue::try_from(&value).is_err() {
                return invalid(format!("the header `{name}` has a control character"));
            }
            bytes += name.as_str().len() + value.len();
            if self.0.insert(name.to_string(), value).is_some() {
                return invalid(format!("the header `{name}` is given twice"));
            }
        }

        if bytes > Message::HEADERS_BYTES_MAX {
            return invalid("the headers exceed 16 KiB".to_owned());
        }
        Ok(())
    }

    /// Adds those of `defaults` that it lacks.
    pub(super) fn add_defaults(&mut self, defaults: &Self) {
        for (name, value) in &defaults.0 {
            self.0.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }

    pub(super) fn take_trace(&mut self) -> Self {
        Self(TRACE_HEADERS.iter().filter_map(|name| self.0.remove_entry(*name)).collect())
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
