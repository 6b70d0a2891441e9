//! Where a call goes: to a URL, to a task, or nowhere for a time.

use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::{GroupName, Message};
use reqwest::Url;

const TASK_SCHEME: &str = "task:";
const WAIT_SCHEME: &str = "wait:";

/// Returns an address without its login and its query, which can be secret.
pub fn without_secrets(address: &str) -> String {
    let Some((scheme, rest)) = address.split_once(':') else { return String::new() };
    let slashes = if rest.starts_with("//") { "//" } else { "" };
    let rest = &rest[slashes.len()..];
    let (rest, query) = rest.split_once(['?', '#']).map_or((rest, ""), |(path, _)| (path, "?…"));
    format!("{scheme}:{slashes}{}{query}", rest.rsplit('@').next().unwrap_or_default())
}

/// Returns the rest of an address after `start`, which ends with the host or a part of the path.
pub fn strip_address_prefix<'a>(address: &'a str, start: &str) -> Option<&'a str> {
    let rest = address.strip_prefix(start.trim_end_matches('/'))?;
    (rest.is_empty() || rest.starts_with(['/', '?'])).then_some(rest)
}

pub(super) enum Address {
    Http(Url),
    Task { queue: String, name: String },
    Wait(Duration),
}

impl Address {
    /// The error does not quote the text, because a URL can contain a password.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if let Some(task) = text.strip_prefix(TASK_SCHEME) {
            let parts = task.split_once('/').filter(|(_, name)| !name.is_empty());
            let (queue, name) = parts.ok_or("a task needs a queue and a name")?;
            GroupName::new(queue, GroupName::DEFAULT)
                .map_err(|error| error.message().to_owned())?;
            return Ok(Self::Task { queue: queue.to_owned(), name: name.to_owned() });
        }

        if let Some(time) = text.strip_prefix(WAIT_SCHEME) {
            let time =
                humantime::parse_duration(time).ok().filter(|time| *time <= Message::DELAY_MAX);
            let fault = "a wait needs a time with its unit, of at most 366 days";
            return time.map(Self::Wait).ok_or_else(|| fault.to_owned());
        }

        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(Self::Http(url)),
            Ok(_) => Err("unsupported scheme".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(super) fn check(text: &str, field: std::fmt::Arguments<'_>) -> Result<(), Error> {
        Self::parse(text).map(drop).map_err(|cause| {
            Error::new(ErrorKind::Input, format!("{field} is not a service URL: {cause}"))
                .with_hint("write http://HOST/PATH, https://HOST/PATH, task:QUEUE/NAME or wait:30m")
        })
    }

    /// Names the service for a log. Even the path of a URL can be secret.
    pub(super) fn service_name(&self) -> String {
        match self {
            Self::Http(url) => url.origin().ascii_serialization(),
            Self::Task { queue, name } => task_address(queue, name),
            Self::Wait(time) => wait_address(*time),
        }
    }
}

pub(super) fn task_address(queue: &str, name: &str) -> String {
    format!("{TASK_SCHEME}{queue}/{name}")
}

pub(super) fn is_task(address: &str) -> bool {
    address.starts_with(TASK_SCHEME)
}

pub(super) fn wait_address(time: Duration) -> String {
    format!("{WAIT_SCHEME}{}", humantime::format_duration(time))
}

pub(super) fn is_wait(address: &str) -> bool {
    address.starts_with(WAIT_SCHEME)
}

pub(super) fn is_url(address: &str) -> bool {
    !is_task(address) && !is_wait(address)
}
