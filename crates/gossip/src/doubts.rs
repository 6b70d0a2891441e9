//! Decides when a suspect has failed.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::TICKS_PER_PROBE;

/// The ticks of silence that make a verdict. Each node asks the suspect itself, so this need not
/// grow with the cluster.
const VERDICT: u32 = 5 * TICKS_PER_PROBE;
/// A refutation has mostly arrived by then, which saves the checks of all nodes.
const FIRST_CHECK: u32 = 2 * TICKS_PER_PROBE;
const CHECK_INTERVAL: u32 = 3;
/// How much longer a node waits while it may be at fault itself.
const PATIENCE: u64 = 6;

/// The members that may have failed.
#[derive(Default)]
pub(crate) struct Doubts(BTreeMap<SocketAddr, Doubt>);

struct Doubt {
    ticks: u32,
    /// Whether it ends with SWIM's suspicion. Any other ends only if the member answers.
    is_suspicion: bool,
}

/// What is due for a member.
pub(crate) enum Step {
    Check,
    Verdict,
}

impl Doubts {
    /// Doubts a member for another reason than a failed probe.
    pub(crate) fn raise(&mut self, member: SocketAddr) {
        self.0.entry(member).or_insert(Doubt { ticks: 0, is_suspicion: false });
    }

    pub(crate) fn clear(&mut self, member: SocketAddr) {
        self.0.remove(&member);
    }

    /// Counts tick number `tick`, in which SWIM has these `suspects`.
    pub(crate) fn tick<T>(
        &mut self,
        tick: u64,
        suspects: &BTreeMap<SocketAddr, T>,
        may_be_at_fault: bool,
    ) -> Vec<(SocketAddr, Step)> {
        self.0.retain(|member, doubt| !doubt.is_suspicion || suspects.contains_key(member));
        for member in suspects.keys() {
            self.0.entry(*member).or_insert(Doubt { ticks: 0, is_suspicion: true });
        }
        let count = |(member, doubt): (&SocketAddr, &mut Doubt)| {
            doubt.ticks += 1;
            match doubt.ticks {
                VERDICT.. => Some((*member, Step::Verdict)),
                FIRST_CHECK.. if (doubt.ticks - FIRST_CHECK).is_multiple_of(CHECK_INTERVAL) => {
                    Some((*member, Step::Check))
                }
                _ => None,
            }
        };
        match may_be_at_fault && !tick.is_multiple_of(PATIENCE) {
            true => Vec::new(),
            false => self.0.iter_mut().filter_map(count).collect(),
        }
    }
}
