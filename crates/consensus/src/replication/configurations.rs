//! Tracks the configuration entries of the log.

use std::collections::VecDeque;
use std::sync::Arc;

use althing_core::{Configuration, Entry, Index, Payload};

/// The configurations of the log, with their indexes.
///
/// # Invariants
/// - The list is never empty.
/// - The first configuration is the one in effect at the start of the log: from a snapshot, or the
///   initial one.
/// - The others are log entries, in ascending index order.
#[derive(Clone, Debug)]
pub(crate) struct Configurations(VecDeque<(Index, Arc<Configuration>)>);

impl Configurations {
    /// Collects the configurations in `entries`. `configuration` is the one in effect at `begin`.
    pub(super) fn new<'a>(
        begin: Index,
        configuration: Configuration,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Self {
        let mut configurations = Self(VecDeque::from([(begin, Arc::new(configuration))]));
        for entry in entries {
            if let Payload::Configuration(configuration) = &entry.payload {
                configurations.append(entry.id.index, Arc::clone(configuration));
            }
        }
        configurations
    }

    fn last(&self) -> &(Index, Arc<Configuration>) {
        self.0.back().expect("the list is never empty")
    }

    /// Returns the configuration in effect: the latest in the log, committed or not.
    pub(super) fn current(&self) -> &Arc<Configuration> {
        &self.last().1
    }

    /// Returns the index of the current configuration.
    pub(super) fn current_index(&self) -> Index {
        self.last().0
    }

    /// Returns the configuration in effect at `index`, or `None` if that is older than the first
    /// known one.
    pub(crate) fn at(&self, index: Index) -> Option<&Arc<Configuration>> {
        self.0.iter().rev().find(|(at, _)| *at <= index).map(|(_, configuration)| configuration)
    }

    /// Returns the configuration in effect at `index` and all later ones.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = &Arc<Configuration>> {
        let later = self.0.iter().rev().take_while(move |(at, _)| *at > index).count();
        self.0
            .range(self.0.len().saturating_sub(later + 1)..)
            .map(|(_, configuration)| configuration)
    }

    pub(super) fn append(&mut self, index: Index, configuration: Arc<Configuration>) {
        assert!(
            index > self.current_index(),
            "a configuration at {index} after one at {}",
            self.current_index()
        );
        self.0.push_back((index, configuration));
    }

    /// Removes the configurations starting at `from`, except the first. Returns whether the current
    /// one changed.
    pub(super) fn truncate_from(&mut self, from: Index) -> bool {
        let before = self.0.len();
        while self.0.len() > 1 && self.current_index() >= from {
            self.0.pop_back();
        }
        self.0.len() < before
    }

    /// Discards the configurations that were superseded at or before `index`.
    pub(super) fn compact_to(&mut self, index: Index) {
        while self.0.get(1).is_some_and(|(at, _)| *at <= index) {
            self.0.pop_front();
        }
    }

    /// Replaces all configurations up to `index` with the one from a snapshot.
    pub(super) fn restart_at_snapshot(&mut self, index: Index, configuration: Arc<Configuration>) {
        self.0.retain(|(at, _)| *at > index);
        self.0.push_front((index, configuration));
    }
}

#[cfg(test)]
mod tests {
    use althing_core::NodeId;

    use super::*;

    fn of(count: u64) -> Configuration {
        Configuration::of((1..=count).filter_map(NodeId::new))
    }

    #[test]
    fn the_last_remaining_configuration_is_current() {
        let mut configurations = Configurations::new(Index(3), of(1), std::iter::empty());
        configurations.append(Index(5), of(2).into());
        configurations.append(Index(9), of(3).into());
        let at = |configurations: &Configurations, index| {
            configurations.at(Index(index)).map(|configuration| configuration.members().count())
        };
        assert_eq!(
            [2, 3, 4, 5, 8, 9].map(|index| at(&configurations, index)),
            [None, Some(1), Some(1), Some(2), Some(2), Some(3)]
        );
        let since = |index| configurations.since(Index(index)).count();
        assert_eq!([2, 3, 4, 5, 9, 10].map(since), [3, 3, 3, 2, 1, 1]);
        assert!(configurations.truncate_from(Index(9)));
        assert!(!configurations.truncate_from(Index(6)));
        assert_eq!((configurations.current_index(), at(&configurations, 20)), (Index(5), Some(2)));
        configurations.compact_to(Index(4));
        assert_eq!(at(&configurations, 4), Some(1), "it is needed for a snapshot at 4");
        configurations.compact_to(Index(5));
        assert_eq!((at(&configurations, 4), at(&configurations, 5)), (None, Some(2)));
        assert!(!configurations.truncate_from(Index(1)), "the first configuration is committed");
        configurations.append(Index(9), of(3).into());
        configurations.restart_at_snapshot(Index(7), of(4).into());
        assert_eq!([6, 7, 9].map(|index| at(&configurations, index)), [None, Some(4), Some(3)]);
    }
}
