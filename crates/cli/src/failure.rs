//! The error type of all commands, with its exit code and its text and JSON forms.

use std::fmt;
use std::io::{IsTerminal as _, Write as _};

use crate::output::{Format, escaped_json, printable, redact_argument_and_env_secrets};

/// The class of a failure. The values are the exit codes, which must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Any other error, such as a rejected request or an unreadable file.
    Other = 1,
    /// The command line or a setting is invalid. No request was sent.
    Usage = 2,
    /// The requested key, lease, member or other object does not exist.
    NotFound = 3,
    /// A comparison in a transaction failed.
    CompareFailed = 4,
    /// No endpoint is reachable. The request had no effect.
    Unreachable = 5,
    /// The request timed out, or the connection broke after it was sent. A write may have happened.
    Unknown = 6,
    /// The cluster has no leader. The request had no effect.
    NoLeader = 7,
    /// Authentication failed or permission was denied. The request had no effect.
    Denied = 8,
    /// The lock or the leadership was lost before it was released.
    Lost = 9,
    /// The lock was not acquired in time.
    Busy = 10,
    /// This node was removed from the cluster, or its data is lost, damaged or outdated. Restarting
    /// does not help.
    Removed = 11,
}

/// A failed command: a one-line message, an optional cause and an optional next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) message: String,
    pub(crate) cause: Option<String>,
    pub(crate) hint: Option<String>,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), cause: None, hint: None }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// Sets the underlying cause, printed after `cause:`.
    pub(crate) fn cause(mut self, cause: impl fmt::Display) -> Self {
        self.cause = Some(cause.to_string());
        self
    }

    /// Sets the suggested next step, printed after `try:`.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Prints the failure to standard error, as text or as one line of JSON, with secrets redacted.
    pub(crate) fn report(&self, format: Format) {
        let safe = Self {
            kind: self.kind,
            message: redact_argument_and_env_secrets(&self.message),
            cause: self.cause.as_deref().map(redact_argument_and_env_secrets),
            hint: self.hint.as_deref().map(redact_argument_and_env_secrets),
        };
        let text =
            if format == Format::Json { safe.as_json() } else { safe.as_text(uses_colour()) };
        // A closed standard error leaves no other way to report.
        let _ = writeln!(std::io::stderr(), "{text}");
    }

    fn as_json(&self) -> String {
        escaped_json(serde_json::json!({
            "code": self.kind as u8,
            "message": self.message,
            "cause": self.cause,
            "hint": self.hint,
        }))
    }

    fn as_text(&self, uses_colour: bool) -> String {
        let (red, plain) = if uses_colour { ("\u{1b}[1;31m", "\u{1b}[0m") } else { ("", "") };
        let mut text = format!("{red}error:{plain} {}", printable(self.message.as_bytes()));
        if let Some(cause) = &self.cause {
            text.push_str(&format!("\ncause: {}", printable(cause.as_bytes())));
        }
        if let Some(hint) = &self.hint {
            text.push_str(&format!("\ntry:   {}", printable(hint.as_bytes())));
        }
        text
    }
}

/// Returns whether to use colour: standard error is a terminal and `NO_COLOR` is unset or empty.
pub(crate) fn uses_colour() -> bool {
    let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    std::io::stderr().is_terminal() && !is_disabled
}

/// Returns the message of the innermost source of `error`, usually the operating system's.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    deepest.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_one_line_with_a_cause_and_a_next_step() {
        let failure = Failure::new(Kind::NotFound, "no key `a`").cause("it is gone").hint("look");
        assert_eq!(failure.as_text(false), "error: no key `a`\ncause: it is gone\ntry:   look");
        assert_eq!(
            failure.as_json(),
            r#"{"cause":"it is gone","code":3,"hint":"look","message":"no key `a`"}"#
        );
    }

    #[test]
    fn a_missing_cause_or_hint_is_omitted_or_null() {
        let failure = Failure::usage("no");
        assert_eq!(failure.as_text(false), "error: no");
        assert_eq!(failure.as_json(), r#"{"cause":null,"code":2,"hint":null,"message":"no"}"#);
    }
}
