//! Measures the time to look up one owner, and three replicas.

use std::hint::black_box;
use std::time::Instant;

use super::contestant::{Contestant, Key, LowerBound, Visitor, is_selected, keys};
use super::{Figure, Plan, median, peers};

/// Number of keys. Slower implementations use fewer per pass.
const KEY_COUNT: u64 = 1_000_000;
/// Target duration of one timed pass, in nanoseconds.
const PASS_NS: f64 = 40e6;

/// Runs one timed pass and returns nanoseconds per lookup.
type Pass = Box<dyn FnMut(&[Key]) -> f64>;

/// One implementation's time in each round, and its ratio to the bound in that round.
struct Series {
    name: &'static str,
    pass: Pass,
    times: Vec<f64>,
    ratios: Vec<f64>,
}

/// Measures independent lookups, dependent lookups and replica lookups.
pub(super) fn measure(plan: &Plan, nodes: u32) -> Vec<Figure> {
    let keys = keys(KEY_COUNT);
    let mut figures = Vec::new();
    for (measure, ratio, kind) in [
        ("lookup", "lookup/bound", LookupKind::Independent),
        ("lookup, one after the other", "", LookupKind::Dependent),
        ("three copies", "", LookupKind::Copies),
    ] {
        let mut collector = Collector { plan, nodes, kind, keys: &keys, series: Vec::new() };
        peers::visit_all(&mut collector);
        for series in run_rounds(collector.series, plan.rounds, &keys) {
            let figure = |measure, unit, values| Figure {
                measure,
                unit,
                contestant: series.name,
                nodes,
                value: median(values),
            };
            if !ratio.is_empty() {
                figures.push(figure(ratio, "times", series.ratios));
            }
            figures.push(figure(measure, "ns", series.times));
        }
    }
    figures
}

/// Runs every series once per round. The first series must be the bound.
fn run_rounds(mut all: Vec<Series>, rounds: u32, keys: &[Key]) -> Vec<Series> {
    for _ in 0..rounds {
        let mut bound = f64::NAN;
        for (place, series) in all.iter_mut().enumerate() {
            let time = (series.pass)(keys);
            if place == 0 {
                bound = time;
            }
            series.times.push(time);
            series.ratios.push(time / bound);
        }
    }
    all
}

#[derive(Clone, Copy)]
enum LookupKind {
    /// The CPU can overlap the lookups.
    Independent,
    /// Each key depends on the result of the previous lookup.
    Dependent,
    /// Each lookup returns three distinct nodes.
    Copies,
}

/// Builds each implementation and wraps it in a timed pass.
struct Collector<'a> {
    plan: &'a Plan,
    nodes: u32,
    kind: LookupKind,
    keys: &'a [Key],
    series: Vec<Series>,
}

impl Visitor for Collector<'_> {
    fn visit<C: Contestant>(&mut self) {
        if C::NAME != LowerBound::NAME && !is_selected::<C>(&self.plan.only, self.nodes) {
            return;
        }
        let contestant = C::build(0, self.nodes);
        let pass: fn(&C, &[Key]) = match self.kind {
            LookupKind::Independent => look_up_independently,
            LookupKind::Dependent => look_up_dependently,
            LookupKind::Copies if contestant.three_replicas(&self.keys[0]).is_some() => {
                look_up_replicas
            }
            LookupKind::Copies => return,
        };
        let pilot = nanoseconds_per_lookup(&contestant, pass, &self.keys[..1_000]);
        let count = ((PASS_NS / pilot) as usize).clamp(1_000, self.keys.len());
        self.series.push(Series {
            name: C::NAME,
            pass: Box::new(move |keys| nanoseconds_per_lookup(&contestant, pass, &keys[..count])),
            times: Vec::new(),
            ratios: Vec::new(),
        });
    }
}

/// Returns nanoseconds per lookup, after an untimed pass that warms the caches.
fn nanoseconds_per_lookup<C>(contestant: &C, pass: fn(&C, &[Key]), keys: &[Key]) -> f64 {
    pass(contestant, keys);
    let start = Instant::now();
    pass(contestant, keys);
    start.elapsed().as_nanos() as f64 / keys.len() as f64
}

fn look_up_independently<C: Contestant>(contestant: &C, keys: &[Key]) {
    for key in keys {
        black_box(contestant.owner(key));
    }
}

fn look_up_dependently<C: Contestant>(contestant: &C, keys: &[Key]) {
    let mut owner = 0;
    for pair in keys.windows(2) {
        owner = contestant.owner(&pair[(owner & 1) as usize]);
    }
    black_box(owner);
}

fn look_up_replicas<C: Contestant>(contestant: &C, keys: &[Key]) {
    for key in keys {
        black_box(contestant.three_replicas(key));
    }
}
