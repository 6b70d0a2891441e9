//! Formats the results of the ring benchmark as tables, CSV or JSON.

use std::fmt::Write as _;

use comfy_table::{Table, presets};
use serde_json::{Value, json};

use super::curve::{CurvePoint, NODES};
use super::{Figure, Plan};

/// Formats one table per measure, with a row per implementation and a column per node count.
pub(super) fn table(plan: &Plan, figures: &[Figure], curve: &[CurvePoint]) -> String {
    let mut text = String::new();
    let mut measures: Vec<(&str, &str)> = Vec::new();
    for figure in figures {
        if !measures.contains(&(figure.measure, figure.unit)) {
            measures.push((figure.measure, figure.unit));
        }
    }
    for (measure, unit) in measures {
        let mut table = empty_table();
        let nodes = plan.nodes.iter().map(|nodes| format!("{nodes} nodes"));
        table.set_header([format!("{}, {unit}", label(measure))].into_iter().chain(nodes));
        let of = |figure: &&Figure| figure.measure == measure;
        let mut names: Vec<&str> = figures.iter().filter(of).map(|one| one.contestant).collect();
        names.dedup();
        let mut seen = Vec::new();
        for name in names {
            if seen.contains(&name) {
                continue;
            }
            seen.push(name);
            let cell = |&nodes: &u32| {
                let mut row = figures.iter().filter(of).filter(|one| one.contestant == name);
                row.find(|one| one.nodes == nodes)
                    .map_or_else(|| "-".to_owned(), |one| format_three_digits(one.value))
            };
            table.add_row([label(name).to_owned()].into_iter().chain(plan.nodes.iter().map(cell)));
        }
        let _ = writeln!(text, "{table}\n");
    }
    if !curve.is_empty() {
        let _ = writeln!(text, "{}", curve_table(curve));
    }
    text
}

/// Returns the table label of a measure or an implementation. CSV and JSON use the name itself.
fn label(name: &str) -> &str {
    match name {
        "bound: hash and one load" => "baseline",
        "maglev (a table)" => "maglev (lookup table)",
        "lookup/bound" => "lookup/baseline",
        "lookup, one after the other" => "dependent lookup",
        "three copies" => "three replicas",
        "building" => "build",
        "adding a node" => "add a node",
        other => other,
    }
}

fn curve_table(curve: &[CurvePoint]) -> Table {
    let mut table = empty_table();
    let first = format!("points per node, {NODES} nodes");
    table.set_header([&first, "peak/mean", "deviation", "lookup, ns", "KiB per node"]);
    for step in curve {
        let values = [step.peak, step.deviation, step.lookup_ns, step.kib_per_node];
        table.add_row([step.points.to_string()].into_iter().chain(values.map(format_three_digits)));
    }
    table
}

fn empty_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table
}

/// Formats a value with about three significant digits.
fn format_three_digits(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value if value >= 0.1 => format!("{value:.2}"),
        value => format!("{value:.4}"),
    }
}

/// Formats one line per result: `measure,unit,contestant,nodes,value`.
pub(super) fn csv(figures: &[Figure]) -> String {
    let mut text = String::from("measure,unit,contestant,nodes,value\n");
    for Figure { measure, unit, contestant, nodes, value } in figures {
        let _ = writeln!(text, "\"{measure}\",{unit},{contestant},{nodes},{value:.4}");
    }
    text
}

/// Returns all results and the points-per-node curve.
pub(super) fn json(figures: &[Figure], curve: &[CurvePoint]) -> Value {
    let figures: Vec<Value> = figures
        .iter()
        .map(|one| {
            json!({"measure": one.measure, "unit": one.unit, "contestant": one.contestant,
                   "nodes": one.nodes, "value": one.value})
        })
        .collect();
    let curve: Vec<Value> = curve
        .iter()
        .map(|step| {
            json!({"points": step.points, "peak": step.peak, "deviation": step.deviation,
                   "lookup_ns": step.lookup_ns, "kib_per_node": step.kib_per_node})
        })
        .collect();
    json!({"figures": figures, "curve": {"nodes": NODES, "steps": curve}})
}
