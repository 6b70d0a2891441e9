//! The simulated network: delay, loss, duplication and partitions.

use std::time::Duration;

use althing_core::{Random, Time};

use crate::Fault;

/// The loss, duplication and delay on links that are not cut.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct NetworkConditions {
    /// Probability that a message is lost.
    pub(crate) loss: f64,
    /// Probability that a message is duplicated.
    pub(crate) duplication: f64,
    /// Whether each link delivers in order, like TCP. Duplicates can still arrive late.
    pub(crate) is_ordered: bool,
    /// Minimum delay.
    pub(crate) delay_min: Duration,
    /// Maximum delay of a normal message.
    pub(crate) delay_max: Duration,
    /// Probability that a message gets a long (tail) delay.
    pub(crate) tail: f64,
    /// Maximum tail delay.
    pub(crate) tail_max: Duration,
}

impl NetworkConditions {
    /// A fast, ordered network without faults.
    pub(crate) const HEALTHY: Self = Self {
        loss: 0.0,
        duplication: 0.0,
        is_ordered: true,
        delay_min: Duration::from_micros(200),
        delay_max: Duration::from_micros(1_500),
        tail: 0.0,
        tail_max: Duration::from_micros(1_500),
    };

    /// Draws the delay of one message.
    fn draw_delay(
        &self,
        random: &mut Random,
        should_inject: &mut impl FnMut(Fault) -> bool,
    ) -> Duration {
        let (least, most) =
            if self.tail > 0.0 && random.chance(self.tail) && should_inject(Fault::Delay) {
                (self.delay_max, self.tail_max)
            } else {
                (self.delay_min, self.delay_max)
            };
        random.duration(least, most + Duration::from_nanos(1))
    }
}

/// Whether and when a message is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The link to the receiver is cut.
    Cut,
    /// The message is lost.
    Lost,
    /// The message arrives at this time.
    Once(Time),
    /// The message arrives at both times.
    Twice(Time, Time),
}

/// The state of all links between the nodes.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) conditions: NetworkConditions,
    /// Number of active cuts, by sender and receiver.
    cuts: Vec<Vec<u32>>,
    /// Arrival time of the last in-order message, by sender and receiver.
    latest: Vec<Vec<Time>>,
    random: Random,
}

/// A set of directed links that are cut together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cut(pub(crate) Vec<(usize, usize)>);

impl Network {
    pub(crate) fn new(nodes: usize, conditions: NetworkConditions, random: Random) -> Self {
        let cuts = vec![vec![0; nodes]; nodes];
        let latest = vec![vec![Time::ZERO; nodes]; nodes];
        Self { conditions, cuts, latest, random }
    }

    /// Decides the delivery of one message. `should_inject` confirms or suppresses each drawn
    /// fault.
    pub(crate) fn route(
        &mut self,
        now: Time,
        from: usize,
        to: usize,
        mut should_inject: impl FnMut(Fault) -> bool,
    ) -> Delivery {
        let Self { conditions, cuts, latest, random } = self;
        if cuts[from][to] > 0 {
            return Delivery::Cut;
        }
        if random.chance(conditions.loss) && should_inject(Fault::Loss) {
            return Delivery::Lost;
        }
        let mut first = now + conditions.draw_delay(random, &mut should_inject);
        if conditions.is_ordered {
            first = first.max(latest[from][to]);
            latest[from][to] = first;
        }
        if random.chance(conditions.duplication) && should_inject(Fault::Duplication) {
            return Delivery::Twice(first, now + conditions.draw_delay(random, &mut should_inject));
        }
        Delivery::Once(first)
    }

    /// Cuts the links. Cuts are counted, so each needs a matching [`Self::heal`].
    pub(crate) fn cut(&mut self, cut: &Cut) {
        for (from, to) in &cut.0 {
            self.cuts[*from][*to] += 1;
        }
    }

    pub(crate) fn heal(&mut self, cut: &Cut) {
        for (from, to) in &cut.0 {
            self.cuts[*from][*to] = self.cuts[*from][*to].saturating_sub(1);
        }
    }

    /// Returns whether the link from one node to another is intact.
    pub(crate) fn is_connected(&self, from: usize, to: usize) -> bool {
        self.cuts[from][to] == 0
    }

    /// Removes all cuts.
    pub(crate) fn heal_all(&mut self) {
        for row in &mut self.cuts {
            row.fill(0);
        }
    }
}

impl Cut {
    /// Cuts all links between the two sides, in both directions.
    pub(crate) fn between(side: &[bool]) -> Self {
        Self::from_predicate(side.len(), |from, to| side[from] != side[to])
    }

    /// Cuts all links from this node.
    pub(crate) fn outbound(nodes: usize, node: usize) -> Self {
        Self::from_predicate(nodes, |from, _| from == node)
    }

    /// Cuts all links to this node.
    pub(crate) fn inbound(nodes: usize, node: usize) -> Self {
        Self::from_predicate(nodes, |_, to| to == node)
    }

    /// Cuts each directed link with a probability of 0.4.
    pub(crate) fn random_links(nodes: usize, random: &mut Random) -> Self {
        Self::from_predicate(nodes, |_, _| random.chance(0.4))
    }

    /// Returns whether every cut link is cut in both directions.
    pub(crate) fn is_symmetric(&self) -> bool {
        self.0.iter().all(|(from, to)| self.0.contains(&(*to, *from)))
    }

    fn from_predicate(nodes: usize, mut is_cut: impl FnMut(usize, usize) -> bool) -> Self {
        let mut links = Vec::new();
        for from in 0..nodes {
            for to in 0..nodes {
                if from != to && is_cut(from, to) {
                    links.push((from, to));
                }
            }
        }
        Self(links)
    }
}
