//! Chooses between OpenMetrics and the Prometheus text format for `/metrics`.

use http::HeaderMap;
use http::header::ACCEPT;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns the media type and the page in the preferred format. The default is OpenMetrics.
pub(super) fn negotiate(headers: &HeaderMap, open_metrics: String) -> (&'static str, String) {
    if accept_weight(headers, "text/plain") > accept_weight(headers, "application/openmetrics-text")
    {
        (PROMETHEUS, as_prometheus(&open_metrics))
    } else {
        (OPEN_METRICS, open_metrics)
    }
}

/// Returns the weight that `Accept` gives to a media type (RFC 9110 section 12.4.2).
fn accept_weight(headers: &HeaderMap, media_type: &str) -> f32 {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let weights = values.flat_map(|value| value.split(',')).filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse().ok()
    });
    weights.fold(0.0, f32::max)
}

/// The Prometheus format has no units and no end marker. It declares counters with their suffix.
fn as_prometheus(open_metrics: &str) -> String {
    let counters: Vec<&str> = open_metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let convert = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", "UNIT" | "EOF", ..] => None,
        ["#", kind, name, rest] if counters.contains(&name) => {
            Some(format!("# {kind} {name}_total {rest}\n"))
        }
        _ => Some(format!("{line}\n")),
    };
    open_metrics.lines().filter_map(convert).collect()
}
