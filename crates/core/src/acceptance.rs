//! Tracks the ballots under which Multi-Paxos entries were accepted again.

use alloc::vec::Vec;

use crate::{Ballot, Index};

/// Records that an acceptor accepted all its entries up to `through` under `ballot`.
///
/// An entry's id permanently holds the ballot under which it was first proposed. A later
/// Multi-Paxos leader that recovers the entry in phase 1 proposes it again, so it is accepted under
/// a higher ballot. Raft does not use acceptances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Acceptance {
    /// The ballot of the leader that proposed the entries, or proposed them again.
    pub ballot: Ballot,
    /// The last index covered.
    pub through: Index,
}

/// The latest accepted ballots of a log's entries, if they differ from the ballots in the entries'
/// ids.
///
/// # Invariants
/// - Along the list, ballots increase and `through` decreases. An acceptor accepts entries in
///   order, so later entries have older acceptances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Acceptances(Vec<Acceptance>);

impl Acceptances {
    /// Applies the given acceptances in order.
    pub fn new(acceptances: impl IntoIterator<Item = Acceptance>) -> Self {
        let mut all = Self::default();
        for acceptance in acceptances {
            all.accept(acceptance);
        }
        all
    }

    /// Returns the acceptances that are not superseded, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Acceptance> {
        self.0.iter().copied()
    }

    /// Returns whether no entry was accepted again.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the latest accepted ballot of the entry at `index`. `proposed` is the ballot in its
    /// id.
    pub fn ballot_at(&self, index: Index, proposed: Ballot) -> Ballot {
        let covering = self.0.iter().rev().find(|acceptance| acceptance.through >= index);
        covering.map_or(proposed, |acceptance| acceptance.ballot.max(proposed))
    }

    /// Adds an acceptance. Its ballot must not be below any earlier one.
    pub fn accept(&mut self, acceptance: Acceptance) {
        self.0.retain(|earlier| earlier.through > acceptance.through);
        self.0.push(acceptance);
    }

    /// Forgets the acceptances of the entries starting at `from`.
    pub fn truncate_from(&mut self, from: Index) {
        let last = from.previous();
        let Some(position) = self.0.iter().rposition(|acceptance| acceptance.through >= last)
        else {
            return;
        };
        self.0[position].through = last;
        self.0.drain(..position);
    }

    /// Forgets the acceptances that cover only entries up to `index`, after compaction.
    pub fn compact_to(&mut self, index: Index) {
        self.0.retain(|acceptance| acceptance.through > index);
    }

    /// Forgets all acceptances.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, Random};

    fn ballot(round: u64) -> Ballot {
        Ballot::new(round, NodeId::new(1).expect("not zero"))
    }

    /// Compares with a model that stores one ballot per entry.
    #[test]
    fn acceptances_match_a_per_entry_model() {
        let mut random = Random::new(5);
        for _ in 0..500 {
            let mut acceptances = Acceptances::default();
            let mut list = [Ballot::ZERO; 12];
            let mut begin = 0;
            let mut round = 1;
            for _ in 0..20 {
                let at = begin + random.below(12 - begin);
                match random.below(4) {
                    0 => {
                        acceptances.truncate_from(Index(at + 1));
                        list[at as usize..].fill(Ballot::ZERO);
                    }
                    1 => {
                        acceptances.compact_to(Index(at));
                        begin = at;
                    }
                    _ => {
                        round += random.below(2);
                        let through = Index(at + 1);
                        acceptances.accept(Acceptance { ballot: ballot(round), through });
                        list[..=at as usize].fill(ballot(round));
                    }
                }
                for index in begin + 1..=12 {
                    let said = acceptances.ballot_at(Index(index), Ballot::ZERO);
                    assert_eq!(said, list[index as usize - 1], "at {index} in {acceptances:?}");
                }
                let again = Acceptances::new(acceptances.iter());
                assert_eq!(again, acceptances);
            }
        }
    }

    #[test]
    fn the_accepted_ballot_is_at_least_the_proposed_one() {
        let through = Index(4);
        let acceptances = Acceptances::new([Acceptance { ballot: ballot(2), through }]);
        assert_eq!(acceptances.ballot_at(Index(4), ballot(1)), ballot(2));
        assert_eq!(acceptances.ballot_at(Index(4), ballot(3)), ballot(3));
        assert_eq!(acceptances.ballot_at(Index(5), ballot(1)), ballot(1));
    }
}
