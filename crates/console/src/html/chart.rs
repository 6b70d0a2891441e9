//! Small charts. A figure beside each says the same to those who cannot see it.

use std::fmt::Write as _;

use maud::{Html, html};

use super::parts::Tone;

/// With fewer samples, a line covers only the right part of its chart.
const INTERVALS_MIN: usize = 10;

/// Draws values from zero to their maximum, with the newest at the right edge.
pub(crate) fn line(values: &[f64], tone: Tone) -> Html {
    let top = values.iter().copied().fold(1.0, f64::max);
    let last = values.len().saturating_sub(1);
    let x = |index: usize| 100.0 - 100.0 * (last - index) as f64 / last.max(INTERVALS_MIN) as f64;
    let mut points = String::new();
    for (index, value) in values.iter().enumerate() {
        let _ = write!(points, "{:.1},{:.1} ", x(index), 29.0 - 25.0 * value / top);
    }
    html! {
        svg.chart.(tone.class()) viewBox="0 0 100 30" preserveAspectRatio="none"
            aria-hidden="true" {
            path d="M0 29.5H100" {}
            polygon points={ (points) "100,30 " (format!("{:.1}", x(0))) ",30" } {}
            polyline points=(points) {}
        }
    }
}

/// Draws the parts of `total` side by side. A part that is not zero is always visible.
pub(crate) fn bar(parts: &[(u64, Tone)], total: u64) -> Html {
    let mut start = 0.0;
    let place = |(count, tone): &(u64, Tone)| {
        let width = (100.0 * *count as f64 / total.max(1) as f64).clamp(1.5, 100.0);
        let x = f64::min(start, 100.0 - width);
        start = x + width;
        (format!("{x:.1}"), format!("{width:.1}"), tone.class())
    };
    let placed: Vec<_> = parts.iter().filter(|it| it.0 > 0).map(place).collect();
    html! {
        svg.bar viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true" {
            @for (x, width, class) in placed {
                rect class=(class) x=(x) width=(width) height="1" {}
            }
        }
    }
}
