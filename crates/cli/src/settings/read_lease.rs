//! Parses `--read-lease`: `off`, `on`, or the maximum clock drift in ppm.

use crate::input;

/// The drift in ppm that `on` assumes: 1%, twenty times the maximum slew rate of NTP.
const DRIFT_DEFAULT_PPM: u32 = 10_000;
/// Maximum drift in ppm. With more, a lease would expire between two heartbeats.
const DRIFT_MAX_PPM: u32 = 500_000;

/// Returns the drift in ppm, or `None` if lease reads are off.
pub(crate) fn parse(text: &str) -> Result<Option<u32>, String> {
    let text = input::normalize(text);
    match &*text {
        "off" => return Ok(None),
        "on" => return Ok(Some(DRIFT_DEFAULT_PPM)),
        _ => {}
    }
    let drift = text.parse().ok().filter(|drift| (1..=DRIFT_MAX_PPM).contains(drift));
    drift.map(Some).ok_or_else(|| {
        format!("expected off, on, or the maximum clock drift in ppm, 1 to {DRIFT_MAX_PPM}")
    })
}

/// Formats the setting in a form that [`parse`] accepts.
pub(super) fn show(drift: Option<u32>) -> String {
    drift.map_or_else(|| "off".to_owned(), |drift| drift.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_off_on_or_a_drift() {
        for (text, drift) in
            [("off", None), ("on", Some(10_000)), ("500", Some(500)), ("500000", Some(500_000))]
        {
            assert_eq!(parse(text), Ok(drift), "{text}");
            assert_eq!(parse(&show(drift)), Ok(drift), "{text}");
        }
        for text in ["", "0", "500001", "-1", "1%", "true"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
