//! The level and the form of the log.

use super::values::Values;
use crate::failure::Failure;
use crate::input;
use crate::output::LogFormat;

pub(super) fn level(values: &Values) -> Result<&'static str, Failure> {
    let level = values.parse("log-level", parse_log_level)?.unwrap_or("info");
    Ok(if values.is_true("debug") { "debug" } else { level })
}

/// The default is text, unlike in etcd.
pub(super) fn format(values: &Values) -> LogFormat {
    let of_althing = std::env::var("ALTHING_LOG_FORMAT").unwrap_or_default();
    match &*input::normalize(
        values.text("log-format").or_else(|| values.text("logger")).unwrap_or(&of_althing),
    ) {
        "json" | "zap" => LogFormat::Etcd,
        _ => LogFormat::Text,
    }
}

fn parse_log_level(text: &str) -> Result<&'static str, String> {
    match &*input::normalize(text) {
        "debug" => Ok("debug"),
        "info" => Ok("info"),
        "warn" => Ok("warn"),
        "error" | "dpanic" | "panic" | "fatal" => Ok("error"),
        _ => Err("expected debug, info, warn, error, panic or fatal".to_owned()),
    }
}
