//! Formats the results of the etcd benchmark as a table or JSON.

use comfy_table::{CellAlignment, Table};
use serde_json::{Value, json};

use crate::Plan;
use crate::compare::Measurements;
use crate::figures::Figures;
use crate::setup::cores;
use crate::system::{Name, System};

/// Formats the medians over all rounds, and the ratios between the two systems.
pub(crate) fn table(plan: &Plan, measured: &Measurements) -> String {
    let mut table = Table::new();
    table.set_header([
        "CLIENTS",
        "SYSTEM",
        "PUTS/S",
        "(RANGE)",
        "P50 MS",
        "P99 MS",
        "CPU S/1000",
        "LOG SYNCS/1000",
        "LOAD CPU S/1000",
    ]);
    for clients in &plan.clients {
        for system in &measured.setup.systems {
            let runs = figures_of_runs(measured, system.name, *clients);
            table.add_row(row(*clients, system, &runs));
        }
        if let [ours, theirs] = &measured.setup.systems[..] {
            let ours = Figures::median(&figures_of_runs(measured, ours.name, *clients));
            let theirs = Figures::median(&figures_of_runs(measured, theirs.name, *clients));
            table.add_row(ratio_row(&ours, &theirs));
        }
    }
    format!("{}\n{}", align(table, &[1]), describe_conditions(plan, measured))
}

/// Formats a table without borders. All columns but those of `words` are aligned to the right.
pub(crate) fn align(mut table: Table, words: &[usize]) -> String {
    table.load_style(comfy_table::presets::NOTHING);
    for column in table.column_iter_mut().filter(|column| !words.contains(&column.index)) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    let trim = |line: String| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned() + "\n";
    table.lines().map(trim).collect()
}

/// Returns every run and every median.
pub(crate) fn json(plan: &Plan, measured: &Measurements) -> Value {
    let medians = plan.clients.iter().flat_map(|clients| {
        measured.setup.systems.iter().map(|system| {
            let figures = Figures::median(&figures_of_runs(measured, system.name, *clients));
            figures_json(system.name, *clients, &figures)
        })
    });
    let runs = measured.runs.iter().map(|run| {
        let mut entry = figures_json(run.system, run.clients, &run.figures);
        entry["round"] = json!(run.round);
        entry
    });
    let versions = measured
        .setup
        .systems
        .iter()
        .map(|system| (system.name.text().to_owned(), json!(system.version)));
    json!({
        "medians": medians.collect::<Vec<_>>(),
        "runs": runs.collect::<Vec<_>>(),
        "versions": versions.collect::<serde_json::Map<_, _>>(),
        "seconds": plan.seconds,
        "rounds": plan.rounds,
        "value_bytes": plan.value_bytes,
        "connections": plan.connections,
        "cores": cores(),
        "file_system": measured.setup.file_system,
        "load_before": measured.setup.load_before,
    })
}

fn figures_of_runs(measured: &Measurements, system: Name, clients: u32) -> Vec<Figures> {
    let runs = measured.runs.iter().filter(|run| run.system == system && run.clients == clients);
    runs.map(|run| run.figures).collect()
}

fn figures_json(system: Name, clients: u32, figures: &Figures) -> Value {
    json!({
        "system": system.text(),
        "clients": clients,
        "puts_per_second": figures.per_second,
        "p50_ms": figures.p50_ms,
        "p99_ms": figures.p99_ms,
        "cpu_seconds_per_1000": figures.cpu_per_1000,
        "log_syncs_per_1000": figures.log_syncs_per_1000,
        "load_cpu_seconds_per_1000": figures.load_cpu_per_1000,
    })
}

fn row(clients: u32, system: &System, runs: &[Figures]) -> [String; 9] {
    let median = Figures::median(runs);
    let rates = || runs.iter().map(|run| run.per_second);
    let least = rates().fold(f64::MAX, f64::min);
    let most = rates().fold(0.0, f64::max);
    [
        clients.to_string(),
        system.name.text().to_owned(),
        format!("{:.0}", median.per_second),
        format!("({least:.0}-{most:.0})"),
        format!("{:.2}", median.p50_ms),
        format!("{:.2}", median.p99_ms),
        format!("{:.4}", median.cpu_per_1000),
        median.log_syncs_per_1000.map_or_else(|| "-".to_owned(), |syncs| format!("{syncs:.0}")),
        format!("{:.4}", median.load_cpu_per_1000),
    ]
}

fn ratio_row(ours: &Figures, theirs: &Figures) -> [String; 9] {
    let of = |ours: f64, theirs: f64| format!("x{:.2}", ours / theirs);
    let syncs = ours.log_syncs_per_1000.zip(theirs.log_syncs_per_1000);
    [
        String::new(),
        "ratio".to_owned(),
        of(ours.per_second, theirs.per_second),
        String::new(),
        of(ours.p50_ms, theirs.p50_ms),
        of(ours.p99_ms, theirs.p99_ms),
        of(ours.cpu_per_1000, theirs.cpu_per_1000),
        syncs.map_or_else(|| "-".to_owned(), |(ours, theirs)| of(ours, theirs)),
        of(ours.load_cpu_per_1000, theirs.load_cpu_per_1000),
    ]
}

/// Describes the conditions of the measurement.
fn describe_conditions(plan: &Plan, measured: &Measurements) -> String {
    let systems: Vec<String> = measured
        .setup
        .systems
        .iter()
        .map(|system| format!("{} {}", system.name.text(), system.version))
        .collect();
    format!(
        "{}: medians of {} alternating rounds of {} s, one cluster at a time.\nThree nodes, \
         fsync on, on {}; puts of {} bytes in a closed loop over at most {} \
         connections,\nround-robin over the nodes, the leader first. {} cores shared by servers \
         and load generator,\nload average before: {}. The stored keys were checked.\n",
        systems.join(" and "),
        plan.rounds,
        plan.seconds,
        measured.setup.file_system,
        plan.value_bytes,
        plan.connections,
        cores(),
        measured.setup.load_before,
    )
}
