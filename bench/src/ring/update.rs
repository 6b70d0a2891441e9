//! Measures the time to build a ring and to add a node.

use std::hint::black_box;
use std::time::{Duration, Instant};

use super::contestant::{
    Althing, Contestant, LowerBound, Visitor, assert_lookups_agree, is_selected, keys,
};
use super::{Figure, Plan, median, peers};

/// Maximum number of repetitions.
const REPETITIONS_MAX: u32 = 21;
/// No further build is started after this time.
const BUILD_TIME_MAX: Duration = Duration::from_millis(500);

/// Measures a full build, adding one node, and Althing's memory per point.
pub(super) fn measure(plan: &Plan, nodes: u32) -> Vec<Figure> {
    let mut collector = Collector { plan, nodes, figures: Vec::new() };
    peers::visit_all(&mut collector);
    let ring = Althing::build(0, nodes);
    assert_lookups_agree(&ring, &keys(1_000));
    collector.push(
        "memory",
        "bytes/point",
        Althing::NAME,
        ring.0.circle().heap_bytes() as f64 / ring.0.circle().len() as f64,
    );
    collector.figures
}

struct Collector<'a> {
    plan: &'a Plan,
    nodes: u32,
    figures: Vec<Figure>,
}

impl Collector<'_> {
    fn push(&mut self, measure: &'static str, unit: &'static str, name: &'static str, value: f64) {
        let nodes = self.nodes;
        self.figures.push(Figure { measure, unit, contestant: name, nodes, value });
    }
}

impl Visitor for Collector<'_> {
    fn visit<C: Contestant>(&mut self) {
        if C::NAME == LowerBound::NAME || !is_selected::<C>(&self.plan.only, self.nodes) {
            return;
        }
        let begin = Instant::now();
        let mut builds = Vec::new();
        while builds.len() < REPETITIONS_MAX as usize
            && (builds.is_empty() || begin.elapsed() < BUILD_TIME_MAX)
        {
            let start = Instant::now();
            let built = black_box(C::build(0, self.nodes));
            builds.push(start.elapsed().as_secs_f64());
            drop(built);
        }
        let build = median(builds);
        let mut ring = C::build(0, self.nodes);
        let mut adds = Vec::new();
        for node in self.nodes..self.nodes + REPETITIONS_MAX {
            let start = Instant::now();
            if !ring.add(node) {
                break;
            }
            adds.push(start.elapsed().as_secs_f64());
        }
        let add = if adds.is_empty() { build } else { median(adds) };
        self.push("building", "ms", C::NAME, build * 1e3);
        self.push("adding a node", "us", C::NAME, add * 1e6);
    }
}
