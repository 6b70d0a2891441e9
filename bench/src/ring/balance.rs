//! Measures how evenly keys are distributed over the nodes.

use super::contestant::{Contestant, Key, LowerBound, Visitor, is_selected, keys};
use super::{Figure, Plan, peers};

const KEY_COUNT: u64 = 1_000_000;

/// Returns the peak load and the standard deviation, both relative to the mean. They are averaged
/// over several node sets, because the result for one set is mostly chance.
pub(super) fn measure(plan: &Plan, nodes: u32) -> Vec<Figure> {
    let keys = keys(KEY_COUNT);
    let mut collector = Collector { plan, nodes, keys: &keys, figures: Vec::new() };
    peers::visit_all(&mut collector);
    collector.figures
}

struct Collector<'a> {
    plan: &'a Plan,
    nodes: u32,
    keys: &'a [Key],
    figures: Vec<Figure>,
}

impl Visitor for Collector<'_> {
    fn visit<C: Contestant>(&mut self) {
        if C::NAME == LowerBound::NAME || !is_selected::<C>(&self.plan.only, self.nodes) {
            return;
        }
        let sets = (2_000 / self.nodes).clamp(2, 40);
        let mut peaks = 0.0;
        let mut deviations = 0.0;
        for set in 1..=sets {
            let (peak, deviation) = peak_and_deviation::<C>(set * 1_000_000, self.nodes, self.keys);
            peaks += peak / f64::from(sets);
            deviations += deviation / f64::from(sets);
        }
        for (measure, value) in [("peak/mean", peaks), ("deviation/mean", deviations)] {
            let contestant = C::NAME;
            let nodes = self.nodes;
            self.figures.push(Figure { measure, unit: "times", contestant, nodes, value });
        }
    }
}

fn peak_and_deviation<C: Contestant>(first: u32, nodes: u32, keys: &[Key]) -> (f64, f64) {
    let contestant = C::build(first, nodes);
    let mut loads = vec![0_u32; nodes as usize];
    for key in keys {
        loads[(contestant.owner(key) - first) as usize] += 1;
    }
    let mean = keys.len() as f64 / f64::from(nodes);
    let peak = loads.iter().copied().max().map_or(f64::NAN, f64::from);
    let squares = loads.iter().map(|&load| (f64::from(load) - mean).powi(2)).sum::<f64>();
    (peak / mean, (squares / f64::from(nodes)).sqrt() / mean)
}
