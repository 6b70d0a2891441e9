//! Creates a replica from its recovered state.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{Acceptances, Ballot, LogId, NodeId, Random, Time};

use super::configurations::Configurations;
use super::follower::Follower;
use super::journal::Journal;
use super::{Bug, Machine, Options, Protocol, Reported, Role};
use crate::{Log, RecoveredState};

impl<P: Protocol> Machine<P> {
    /// Creates a server from its durable state, which is empty on the first start except for the
    /// initial configuration. `seed` randomizes election timeouts and should differ between
    /// members.
    ///
    /// # Panics
    /// `restart` is inconsistent.
    pub fn new(
        id: NodeId,
        options: Options,
        restart: RecoveredState,
        seed: u64,
        now: Time,
    ) -> Self {
        let RecoveredState { promise, configuration, begin, entries, acceptances, no_vote_for } =
            restart;
        let forgets =
            cfg!(feature = "planted-bugs") && options.bug == Some(Bug::ForgetsConfiguration);
        let reported = if forgets { &[][..] } else { &entries[..] };
        let configurations = Configurations::new(begin.index, configuration, reported.iter());
        let current = Arc::clone(configurations.current());
        // Entries are written after the promise of their term. But a received snapshot is stored
        // separately, and may be durable although its promise was lost.
        let promise = promise.max(Ballot::unvoted(begin.ballot.round));
        let forgets =
            cfg!(feature = "planted-bugs") && options.bug == Some(Bug::ForgetsAcceptances);
        let acceptances = if forgets { Acceptances::default() } else { acceptances };
        let log = Log::new(begin, entries);
        assert!(
            promise.round >= log.last().ballot.round,
            "the log holds term {} but the promise is only {promise}",
            log.last().ballot.round
        );
        let mut random = Random::new(seed);
        // The first election timeout is short. This is harmless, because leader stickiness protects
        // a live leader.
        let timeout = options.election_timeout;
        // Individual lease promises are not persisted, so assume one unless this server has never
        // had a leader.
        let forgets = cfg!(feature = "planted-bugs") && options.bug == Some(Bug::ForgetsLoyalty);
        let had_leader = (promise > Ballot::ZERO || log.last() > LogId::ZERO) && !forgets;
        let uses_leases = had_leader && options.lease_drift.is_some();
        let no_vote_for = if forgets { Duration::ZERO } else { no_vote_for };
        let no_vote_until = now + if uses_leases { timeout.max(no_vote_for) } else { no_vote_for };
        let deadline = no_vote_until + random.duration(timeout / 10, timeout / 3);
        let mut machine = Self {
            id,
            configurations,
            quorum_config: Arc::clone(&current),
            peers: Arc::default(),
            is_removed: false,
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
            reported: Reported {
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
}
