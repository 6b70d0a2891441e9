//! The figures of all rounds, and their medians.

use serde_json::{Value, json};

use super::Part;
use crate::figures::median;
use crate::setup::{Setup, cores};
use crate::system::Name;

/// All figures in the order of their measurement.
#[derive(Debug, Default)]
pub(super) struct Results(Vec<Figure>);

#[derive(Debug)]
struct Figure {
    part: Part,
    system: Name,
    round: u32,
    case: String,
    /// What was measured, with its unit.
    measure: &'static str,
    value: f64,
}

/// The medians of one measure.
#[derive(Debug, PartialEq)]
pub(super) struct Row<'a> {
    pub(super) case: &'a str,
    pub(super) measure: &'static str,
    pub(super) althing: Option<f64>,
    pub(super) etcd: Option<f64>,
}

/// Adds the figures of one round of one system.
pub(super) struct Recorder<'a> {
    results: &'a mut Results,
    part: Part,
    system: Name,
    round: u32,
}

impl Results {
    pub(super) const fn recorder(&mut self, part: Part, system: Name, round: u32) -> Recorder<'_> {
        Recorder { results: self, part, system, round }
    }

    /// Returns one row for each case and measure of `part`.
    pub(super) fn rows(&self, part: Part) -> Vec<Row<'_>> {
        let figures = || self.0.iter().filter(|figure| figure.part == part);
        let mut rows: Vec<Row<'_>> = Vec::new();
        for Figure { case, measure, .. } in figures() {
            let median_of = |system| {
                let same = figures()
                    .filter(|it| (&it.case, it.measure, it.system) == (case, measure, system));
                let values: Vec<f64> = same.map(|figure| figure.value).collect();
                (!values.is_empty()).then(|| median(values))
            };
            if !rows.iter().any(|row| (row.case, row.measure) == (case, measure)) {
                let althing = median_of(Name::Althing);
                let etcd = median_of(Name::Etcd);
                rows.push(Row { case, measure, althing, etcd });
            }
        }
        rows
    }

    /// Returns the figures of every round.
    pub(super) fn json(&self, setup: &Setup) -> Value {
        let figures = self.0.iter().map(|Figure { part, system, round, case, measure, value }| {
            json!({
                "part": part.name(),
                "system": system.text(),
                "round": round,
                "case": case,
                "measure": measure,
                "value": value,
            })
        });
        let versions =
            setup.systems.iter().map(|it| (it.name.text().to_owned(), json!(it.version)));
        json!({
            "figures": figures.collect::<Vec<_>>(),
            "versions": versions.collect::<serde_json::Map<_, _>>(),
            "cores": cores(),
            "file_system": setup.file_system,
            "load_before": setup.load_before,
        })
    }
}

impl Recorder<'_> {
    /// Stores the measures of one case, and prints them as progress.
    pub(super) fn record(&mut self, case: &str, measures: &[(&'static str, f64)]) {
        let Self { part, system, round, .. } = *self;
        let shown: Vec<_> =
            measures.iter().map(|(it, value)| format!("{it}: {}", number(*value))).collect();
        eprintln!("{} {round} {:7}  {case}  {}", part.name(), system.text(), shown.join("; "));
        for &(measure, value) in measures {
            let case = case.to_owned();
            self.results.0.push(Figure { part, system, round, case, measure, value });
        }
    }
}

/// Formats a number with two or three significant digits, or as a whole number with separators.
pub(super) fn number(value: f64) -> String {
    match value {
        1000.0.. => {
            format!("{},{:03}", number((value.round() / 1000.0).floor()), value.round() % 1000.0)
        }
        _ if value >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        0.1.. => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_median_of_each_system() {
        let mut results = Results::default();
        for (round, value) in [(1, 9.0), (2, 1.0), (3, 2.0)] {
            results.recorder(Part::Rates, Name::Althing, round).record("a", &[("ms", value)]);
        }
        results.recorder(Part::Size, Name::Etcd, 1).record("a", &[("ms", 5.0)]);
        let row = Row { case: "a", measure: "ms", althing: Some(2.0), etcd: None };
        assert_eq!(results.rows(Part::Rates), [row]);
    }

    #[test]
    fn numbers_are_short() {
        let shown = [0.0, 0.0456, 1.234, 12.34, 123.4, 1999.7, 1_002_003.0].map(number);
        assert_eq!(shown, ["0", "0.046", "1.23", "12.3", "123", "2,000", "1,002,003"]);
    }
}
