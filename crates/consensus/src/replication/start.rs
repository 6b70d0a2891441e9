//! Creates a replica from its recovered state.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{Acceptances, Ballot, Index, LogId, NodeId, Random, Time};

use super::configurations::Configurations;
use super::follower::Follower;
use super::journal::Journal;
use super::{Bug, LastReported, Machine, Options, Protocol, Role};
use crate::{Log, RecoveredState};

impl<P: Protocol> Machine<P> {
    /// Creates a server from its durable state, which is empty on the first start except for the
    /// initial configuration. `seed` randomizes election timeouts and should differ between
    /// members.
    ///
    /// # Panics
    /// `state` is inconsistent.
    pub fn new(id: NodeId, options: Options, state: RecoveredState, seed: u64, now: Time) -> Self {
        let RecoveredState { promise, configuration, begin, entries, acceptances, no_vote_for } =
            state;
        let scanned = &entries[..];
        let scanned = if options.planted(Bug::ForgetsConfiguration) { &[] } else { scanned };
        let configurations = Configurations::new(begin.index, configuration, scanned.iter());
        let current = Arc::clone(configurations.current());
        // Entries are written after the promise of their term. But a received snapshot is stored
        // separately, and may be durable although its promise was lost.
        let promise = promise.max(Ballot::unvoted(begin.ballot.round));
        let acceptances = if options.planted(Bug::ForgetsAcceptances) {
            Acceptances::default()
        } else {
            acceptances
        };
        let log = Log::new(begin, entries);
        assert!(
            promise.round >= log.last().ballot.round,
            "the log holds term {} but the promise is only {promise}",
            log.last().ballot.round
        );
        let mut random = Random::new(seed);
        let had_leader = promise > Ballot::ZERO || log.last() > LogId::ZERO;
        let no_vote_until = now + initial_lease_promise(&options, had_leader, no_vote_for);
        // The first timeout is short. Leader stickiness protects a live leader from it.
        let timeout = options.election_timeout;
        let deadline = no_vote_until + random.duration(timeout / 10, timeout / 3);
        let mut machine = Self {
            id,
            configurations,
            quorum_config: Arc::clone(&current),
            peers: Arc::default(),
            is_removed: false,
            has_extensions: true,
            random,
            promise,
            journal: Journal::new(log.last().index),
            commit: begin.index,
            snapshot: begin,
            receiving: None,
            no_vote_until,
            role: Role::Follower(Follower::new(None, now, deadline)),
            leadership_transfer: None,
            outgoing: Vec::new(),
            reported: LastReported {
                commit: begin.index,
                epoch: Ballot::ZERO,
                leader: None,
                configuration: current,
            },
            log,
            acceptances,
            options,
        };
        machine.on_configuration_changed();
        machine
    }

    /// Tells a new replica that its recovered log is committed up to `index`.
    #[must_use]
    pub fn committed_through(mut self, index: Index) -> Self {
        if let Some(id) = self.log.id_at(index) {
            self.on_commit(id);
        }
        self
    }
}

/// Returns how long a starting server must not vote. `earlier` is the longest lease promise of an
/// earlier run.
fn initial_lease_promise(options: &Options, had_leader: bool, earlier: Duration) -> Duration {
    if options.planted(Bug::ForgetsLoyalty) {
        return Duration::ZERO;
    }
    // Individual promises are not persisted, so assume one if this server may have had a leader.
    let may_have_promised = had_leader && options.lease_drift.is_some();
    if may_have_promised { options.election_timeout.max(earlier) } else { earlier }
}
