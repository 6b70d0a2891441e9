//! Draws a pair of bars per case as a self-contained SVG file.

use std::fmt::Write as _;

use super::results::{Row, number};

const WIDTH: usize = 760;
const LABEL_WIDTH: usize = 160;
const BAR_LENGTH_MAX: f64 = 470.0;
const TOP: usize = 44;
const ROW_HEIGHT: usize = 44;

/// The cases differ by orders of magnitude, so each pair has a separate scale.
pub(super) fn bars(title: &str, rows: &[Row<'_>]) -> String {
    let height = TOP + ROW_HEIGHT * rows.len();
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"#fff\"/>\n\
         <text x=\"12\" y=\"24\" font-size=\"15\">{title}, each case at a separate scale</text>\n"
    );
    for (row, top) in rows.iter().zip((TOP..).step_by(ROW_HEIGHT)) {
        let _ = writeln!(svg, "<text x=\"12\" y=\"{}\">{}</text>", top + 20, row.case);
        let largest = row.althing.into_iter().chain(row.etcd).fold(f64::MIN_POSITIVE, f64::max);
        let bars =
            [("Althing", "#0072b2", row.althing, top), ("etcd", "#d55e00", row.etcd, top + 17)];
        for (system, colour, value, y) in bars {
            let Some(value) = value else { continue };
            let length = value / largest * BAR_LENGTH_MAX;
            let _ = writeln!(
                svg,
                "<rect x=\"{LABEL_WIDTH}\" y=\"{y}\" width=\"{length:.1}\" height=\"15\" \
                 fill=\"{colour}\"/><text x=\"{:.1}\" y=\"{}\">{system} {}</text>",
                LABEL_WIDTH as f64 + length + 6.0,
                y + 12,
                number(value)
            );
        }
    }
    svg + "</svg>\n"
}
