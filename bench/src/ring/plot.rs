//! Plots the results as self-contained SVG files.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::Path;

use super::Figure;
use super::contestant::{Althing, Contestant as _, LowerBound};
use super::curve::{CurvePoint, NODES};

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 420.0;
const MARGIN_LEFT: f64 = 70.0;
const MARGIN_RIGHT: f64 = 190.0;
const MARGIN_TOP: f64 = 40.0;
const MARGIN_BOTTOM: f64 = 50.0;
/// A colour-blind-safe palette. Further series reuse it.
const COLOURS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];

/// One line of a chart.
struct Series {
    name: String,
    points: Vec<(f64, f64)>,
}

/// A chart with both axes logarithmic.
struct Chart {
    title: &'static str,
    x_label: &'static str,
    y_label: &'static str,
    series: Vec<Series>,
}

/// Writes `lookup.svg` and, if there is a curve, `balance.svg`.
pub(super) fn write(folder: &Path, figures: &[Figure], curve: &[CurvePoint]) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let chart = Chart {
        title: "Key lookup, 160 points per node",
        x_label: "nodes",
        y_label: "nanoseconds per lookup",
        series: lookup_series(figures),
    };
    fs::write(folder.join("lookup.svg"), chart.svg())?;
    if curve.is_empty() {
        return Ok(());
    }
    let line = |name: &str, value: fn(&CurvePoint) -> f64| Series {
        name: name.to_owned(),
        points: curve.iter().map(|step| (f64::from(step.points), value(step))).collect(),
    };
    let chart = Chart {
        title: "Effect of points per node, 100 nodes",
        x_label: "points per node",
        y_label: "percent; nanoseconds; KiB",
        series: vec![
            line("peak above mean, %", |step| (step.peak - 1.0) * 100.0),
            line("deviation, %", |step| step.deviation * 100.0),
            line("lookup, ns", |step| step.lookup_ns),
            line("memory per node, KiB", |step| step.kib_per_node),
        ],
    };
    assert_eq!(NODES, 100, "the title names this number of nodes");
    fs::write(folder.join("balance.svg"), chart.svg())
}

/// Returns one series per implementation, in the order of the report.
fn lookup_series(figures: &[Figure]) -> Vec<Series> {
    let mut all: Vec<Series> = Vec::new();
    for figure in figures.iter().filter(|figure| figure.measure == "lookup") {
        let point = (f64::from(figure.nodes), figure.value);
        match all.iter_mut().find(|series| series.name == figure.contestant) {
            Some(series) => series.points.push(point),
            None => all.push(Series { name: figure.contestant.to_owned(), points: vec![point] }),
        }
    }
    all
}

impl Chart {
    fn svg(&self) -> String {
        let points = || self.series.iter().flat_map(|series| &series.points);
        let x = Axis::over(points().map(|point| point.0), MARGIN_LEFT, WIDTH - MARGIN_RIGHT);
        let y = Axis::over(points().map(|point| point.1), HEIGHT - MARGIN_BOTTOM, MARGIN_TOP);
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" \
             font-family=\"sans-serif\" font-size=\"12\">\n\
             <rect width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"#fff\"/>\n"
        );
        let _ = writeln!(
            svg,
            "<text x=\"{MARGIN_LEFT}\" y=\"22\" font-size=\"15\">{}</text>",
            self.title
        );
        self.draw_grid_and_labels(&mut svg, &x, &y);
        let mut ends: Vec<f64> = Vec::new();
        for (number, series) in self.series.iter().enumerate() {
            draw_series(&mut svg, series, number, &x, &y, &mut ends);
        }
        svg.push_str("</svg>\n");
        svg
    }

    /// Draws the grid lines at powers of ten, and the axis labels.
    fn draw_grid_and_labels(&self, svg: &mut String, x: &Axis, y: &Axis) {
        let bottom = HEIGHT - MARGIN_BOTTOM;
        let right = WIDTH - MARGIN_RIGHT;
        for power in x.powers_of_ten() {
            let at = x.to_pixel(power);
            let _ = writeln!(
                svg,
                "<path d=\"M{at:.1} {MARGIN_TOP}V{bottom}\" stroke=\"#ddd\"/>\
                 <text x=\"{at:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{power}</text>",
                bottom + 18.0
            );
        }
        for power in y.powers_of_ten() {
            let at = y.to_pixel(power);
            let _ = writeln!(
                svg,
                "<path d=\"M{MARGIN_LEFT} {at:.1}H{right}\" stroke=\"#ddd\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{power}</text>",
                MARGIN_LEFT - 8.0,
                at + 4.0
            );
        }
        let middle = f64::midpoint(MARGIN_LEFT, right);
        let height = f64::midpoint(MARGIN_TOP, bottom);
        let _ = writeln!(
            svg,
            "<text x=\"{middle}\" y=\"{:.1}\" text-anchor=\"middle\">{}</text>\n\
             <text transform=\"translate(18 {height}) rotate(-90)\" text-anchor=\"middle\">\
             {}</text>",
            HEIGHT - 12.0,
            self.x_label,
            self.y_label
        );
    }
}

/// Draws a series and labels its end, moving the label to avoid earlier ones.
fn draw_series(
    svg: &mut String,
    series: &Series,
    number: usize,
    x: &Axis,
    y: &Axis,
    ends: &mut Vec<f64>,
) {
    let colour = match series.name.as_str() {
        LowerBound::NAME => "#000",
        _ => COLOURS[number % COLOURS.len()],
    };
    let width = if series.name == Althing::NAME { 3.5 } else { 1.5 };
    let dashes = if series.name == LowerBound::NAME { " stroke-dasharray=\"5 4\"" } else { "" };
    let mut path = String::new();
    for (place, point) in series.points.iter().enumerate() {
        let step = if place == 0 { 'M' } else { 'L' };
        let _ = write!(path, "{step}{:.1} {:.1}", x.to_pixel(point.0), y.to_pixel(point.1));
    }
    let _ = writeln!(
        svg,
        "<path d=\"{path}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"{width}\"{dashes}/>"
    );
    let Some(last) = series.points.last() else { return };
    let mut height = y.to_pixel(last.1);
    while let Some(other) = ends.iter().find(|other| (*other - height).abs() < 13.0) {
        height = other - 13.0;
    }
    ends.push(height);
    let _ = writeln!(
        svg,
        "<text x=\"{:.1}\" y=\"{:.1}\" fill=\"{colour}\">{}</text>",
        WIDTH - MARGIN_RIGHT + 8.0,
        height + 4.0,
        series.name
    );
}

/// Maps values logarithmically to the pixel range `from..to`.
struct Axis {
    low: f64,
    high: f64,
    from: f64,
    to: f64,
}

impl Axis {
    fn over(values: impl Iterator<Item = f64> + Clone, from: f64, to: f64) -> Self {
        let low = values.clone().fold(f64::INFINITY, f64::min).max(1e-3).log10();
        let high = values.fold(f64::NEG_INFINITY, f64::max).log10();
        // Add a margin, also if all values are equal.
        let margin = (high - low).max(0.5) * 0.03;
        Self { low: low - margin, high: high + margin, from, to }
    }

    fn to_pixel(&self, value: f64) -> f64 {
        let part = (value.max(1e-3).log10() - self.low) / (self.high - self.low);
        self.from + part * (self.to - self.from)
    }

    fn powers_of_ten(&self) -> impl Iterator<Item = f64> + '_ {
        (-3..9)
            .map(|power| 10_f64.powi(power))
            .filter(|power| (self.low..=self.high).contains(&power.log10()))
    }
}
