//! Creates a replica from its recovered state.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{Acceptances, Ballot, LogId, NodeId, Random, Time};

use super::configurations::Configurations;
use super::follower::Follower;
use super::journal::Journal;
use super::{Bug, Machine, Options, Protocol, Role, Told};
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
        let told = if forgets { &[][..] } else { &entries[..] };
        let configurations = Configurations::new(begin.index, configuration, told.iter());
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
        let patience = options.election_timeout;
        // Individual lease promises are not persisted, so assume one unless this server has never
        // had a leader.
        let forgets = cfg!(feature = "planted-bugs") && options.bug == Some(Bug::ForgetsLoyalty);
        let was_led = (promise > Ballot::ZERO || log.last() > LogId::ZERO) && !forgets;
        let keeps_leases = was_led && options.lease_drift.is_some();
        let no_vote_for = if forgets { Duration::ZERO } else { no_vote_for };
        let loyal_until = now + if keeps_leases { patience.max(no_vote_for) } else { no_vote_for };
        let deadline = loyal_until + random.duration(patience / 10, patience / 3);
        let mut machine = Self {
            id,
            configurations,
            deciding: Arc::clone(&current),
            peers: Arc::default(),
            is_removed: false,
            random,
            promise,
            journal: Journal::new(log.last().index),
            commit: begin.index,
            snapshot: begin,
            receiving: None,
            loyal_until,
            role: Role::Follower(Follower::new(None, now, deadline)),
            handover: None,
            outgoing: Vec::new(),
            told: Told {
                commit: begin.index,
                epoch: Ballot::ZERO,
                leader: None,
                configuration: current,
            },
            log,
            acceptances,
            options,
        };
        machine.configured();
        machine
    }
}
