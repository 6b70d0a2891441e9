//! Prints the result of `althing ring plan` as tables with a chart, as raw lines or as JSON.

use serde_json::{Value, json};

use super::analysis::{Analysis, KeyShare};
use super::change::{Change, PlannedNode};
use super::chart::chart;
use crate::failure::Failure;
use crate::output::{Format, print, print_json, printable_truncated, table, table_text};

/// Maximum rows of a table. The raw and JSON formats are complete.
const ROWS_MAX: usize = 24;

pub(super) fn show(change: &Change, analysis: &Analysis, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(as_json(change, analysis)),
        Format::Raw => print(as_lines(change, analysis).as_bytes()),
        Format::Table => print(as_text(change, analysis).as_bytes()),
    }
}

fn as_json(change: &Change, analysis: &Analysis) -> Value {
    let name = |node: usize| &change.planned_nodes()[node].name;
    let nodes: Vec<Value> = (0..)
        .zip(change.planned_nodes())
        .map(|(node, PlannedNode { name, before, after })| {
            json!({
                "name": name,
                "weight_before": before,
                "weight_after": after,
                "share_before": analysis.before[node].share,
                "share_after": analysis.after[node].share,
                "keys_before": analysis.before[node].keys,
                "keys_after": analysis.after[node].keys,
            })
        })
        .collect();
    let moves: Vec<Value> = analysis
        .moves
        .iter()
        .map(|moved| {
            json!({
                "from": name(moved.from),
                "to": name(moved.to),
                "share": moved.portion.share,
                "keys": moved.portion.keys,
            })
        })
        .collect();
    let moved = analysis.total_moved();
    json!({
        "keys": analysis.keys,
        "nodes": nodes,
        "moves": moves,
        "ranges": analysis.ranges,
        "moved_share": moved.share,
        "moved_keys": moved.keys,
        "fair_moved_share": analysis.ideal_moved_share,
        "modulo_moved_share": analysis.modulo.share,
        "modulo_moved_keys": analysis.modulo.keys,
        "peak_to_mean_before": analysis.peak_before,
        "peak_to_mean_after": analysis.peak_after,
    })
}

fn as_lines(change: &Change, analysis: &Analysis) -> String {
    let mut text = String::new();
    let weight = |weight: Option<u32>| weight.map_or_else(|| "-".to_owned(), |w| w.to_string());
    for (node, planned) in (0..).zip(change.planned_nodes()) {
        let before = analysis.before[node];
        let after = analysis.after[node];
        text.push_str(&format!(
            "node {} {} {} {:.9} {:.9} {} {}\n",
            planned.name,
            weight(planned.before),
            weight(planned.after),
            before.share,
            after.share,
            before.keys,
            after.keys,
        ));
    }
    let line = |portion: KeyShare| format!("{:.9} {}\n", portion.share, portion.keys);
    for moved in &analysis.moves {
        let from = &change.planned_nodes()[moved.from].name;
        let to = &change.planned_nodes()[moved.to].name;
        text.push_str(&format!("move {from} {to} {}", line(moved.portion)));
    }
    text.push_str(&format!("moved {}", line(analysis.total_moved())));
    text.push_str(&format!("modulo {}", line(analysis.modulo)));
    text
}

fn as_text(change: &Change, analysis: &Analysis) -> String {
    let shown = nodes_to_show(analysis);
    let mut text = nodes_table(change, analysis, &shown);
    let hidden = change.planned_nodes().len() - shown.len();
    text.push_str(&truncation_notice(hidden, "nodes"));
    text.push_str(&format!(
        "\npeak to mean: {:.3} before, {:.3} after\n\n",
        analysis.peak_before, analysis.peak_after
    ));
    if analysis.moves.is_empty() {
        text.push_str("nothing moves\n");
        return text;
    }
    text.push_str(&moves_table(change, analysis));
    text.push_str(&truncation_notice(analysis.moves.len().saturating_sub(ROWS_MAX), "moves"));
    let moved = analysis.total_moved();
    text.push_str(&format!(
        "\n{} of all hashes move, in {} ranges; an ideal ring would move {}\n",
        percent(moved.share),
        analysis.ranges,
        percent(analysis.ideal_moved_share),
    ));
    if analysis.keys > 0 {
        text.push_str(&format!(
            "of {} keys {} move; modulo hashing would move {}\n",
            with_separators(analysis.keys),
            with_separators(moved.keys),
            with_separators(analysis.modulo.keys),
        ));
    }
    text + "\n" + &chart(change, analysis, &shown)
}

/// Returns the indexes of the nodes to show, in order: up to `ROWS_MAX` whose share changes most.
fn nodes_to_show(analysis: &Analysis) -> Vec<usize> {
    let mut nodes: Vec<usize> = (0..analysis.before.len()).collect();
    if nodes.len() > ROWS_MAX {
        let change =
            |node: &usize| (analysis.after[*node].share - analysis.before[*node].share).abs();
        nodes.sort_by(|one, other| change(other).total_cmp(&change(one)));
        nodes.truncate(ROWS_MAX);
        nodes.sort_unstable();
    }
    nodes
}

fn nodes_table(change: &Change, analysis: &Analysis, shown: &[usize]) -> String {
    let mut rows = table(&["node", "weight", "before", "after", "keys before", "keys after"]);
    for &node in shown {
        let PlannedNode { name, before, after } = &change.planned_nodes()[node];
        let weight = match (before, after) {
            (Some(before), Some(after)) if before == after => before.to_string(),
            (Some(before), Some(after)) => format!("{before} to {after}"),
            (Some(before), None) => format!("{before}, removed"),
            (None, Some(after)) => format!("{after}, added"),
            (None, None) => unreachable!("a node exists before or after the change"),
        };
        rows.add_row([
            printable_truncated(name.as_bytes(), 40),
            weight,
            percent(analysis.before[node].share),
            percent(analysis.after[node].share),
            with_separators(analysis.before[node].keys),
            with_separators(analysis.after[node].keys),
        ]);
    }
    table_text(&rows)
}

fn moves_table(change: &Change, analysis: &Analysis) -> String {
    let mut rows = table(&["from", "to", "moves", "keys"]);
    let name = |node: usize| printable_truncated(change.planned_nodes()[node].name.as_bytes(), 40);
    for moved in analysis.moves.iter().take(ROWS_MAX) {
        rows.add_row([
            name(moved.from),
            name(moved.to),
            percent(moved.portion.share),
            with_separators(moved.portion.keys),
        ]);
    }
    table_text(&rows)
}

fn truncation_notice(hidden: usize, what: &str) -> String {
    if hidden == 0 {
        return String::new();
    }
    format!("and {} more {what}; `-o json` shows all\n", with_separators(hidden as u64))
}

/// Formats a share as a percentage with two decimals, or five if it is below 0.1%.
pub(super) fn percent(share: f64) -> String {
    let digits = if share > 0.0 && share < 0.001 { 5 } else { 2 };
    format!("{:.digits$} %", share * 100.0)
}

/// Formats a number with thousands separators, as in `1,000,000`.
fn with_separators(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_share_does_not_look_like_none() {
        for (share, text) in
            [(0.0, "0.00 %"), (1.0, "100.00 %"), (0.001, "0.10 %"), (0.000_012_34, "0.00123 %")]
        {
            assert_eq!(percent(share), text);
        }
    }

    #[test]
    fn thousands_are_separated_by_commas() {
        for (number, text) in [(0, "0"), (999, "999"), (1_000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(with_separators(number), text);
        }
    }
}
