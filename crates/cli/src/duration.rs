//! Parses and formats durations such as `150ms`, `5s`, `2m` and `1h`.

use std::time::Duration;

pub(crate) use althing_text::format_duration as show;
use althing_text::quantities::{has_no_unit, parse_duration};

/// The error for a duration of zero.
const TOO_SHORT_ERROR: &str = "the time must be at least 1ms";

/// Reads a duration that is not zero.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?).filter(|it| !it.is_zero()).ok_or_else(|| TOO_SHORT_ERROR.to_owned())
}

/// Reads a setting whose bare number means milliseconds in etcd.
pub(crate) fn parse_etcd_timer(text: &str) -> Result<Duration, String> {
    let duration = parse(text)?;
    if has_no_unit(text) && duration > Duration::from_secs(60) {
        let reason = "a bare number means milliseconds in etcd and seconds here";
        return Err(format!("{reason}; write {text}ms or {text}s"));
    }
    Ok(duration)
}

/// Reads the age from which something is deleted. Other programs take a bare number for days.
pub(crate) fn parse_age(text: &str) -> Result<Duration, String> {
    let age = parse(text)?;
    if has_no_unit(text) {
        Err(format!("an age needs its unit; write {text}d for days"))
    } else {
        Ok(age)
    }
}

/// Reads the `--wait` of a command that also has `--no-wait`.
pub(crate) fn parse_wait(text: &str) -> Result<Duration, String> {
    parse(text).map_err(|error| match &*error {
        TOO_SHORT_ERROR => format!("{error}; use --no-wait to try only once"),
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_a_number_and_a_unit() {
        for (text, milliseconds) in
            [("150ms", 150), ("5s", 5000), ("5", 5000), ("2m", 120_000), ("1h", 3_600_000)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(milliseconds)), "{text}");
            assert_eq!(parse(&show(Duration::from_millis(milliseconds))), parse(text));
        }
        for text in ["", "s", "5x", "-1s", "1,5s", "1 5s", "1M", "0", "99999999999999999m"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
