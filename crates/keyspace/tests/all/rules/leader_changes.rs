//! Lease expiry while the leadership rotates among three members.

use std::time::Duration;

use althing_core::Time;
use althing_keyspace::{Command, Keyspace, LeaseTimers};

const LEASE: i64 = 7;
const TTL: Duration = Duration::from_secs(8);
const TICK: Duration = Duration::from_millis(50);

struct Cluster {
    keyspace: Keyspace,
    members: [LeaseTimers; 3],
    leader: usize,
    now: Time,
}

impl Cluster {
    fn with_lease() -> Self {
        let mut cluster = Self {
            keyspace: Keyspace::new(),
            members: Default::default(),
            leader: 0,
            now: Time::ZERO,
        };
        cluster.change_leader();
        cluster.apply(Command::LeaseGrant { id: LEASE, ttl: TTL.as_secs().cast_signed() });
        cluster
    }

    fn apply(&mut self, command: Command) {
        let index = self.keyspace.applied().next();
        let reply = self.keyspace.apply_command(index, command).expect("a valid command");
        self.members.iter_mut().for_each(|member| member.on_applied(self.now, &reply));
    }

    fn change_leader(&mut self) {
        for member in &mut self.members {
            member.stop_leading();
            member.on_new_leadership(self.now, self.keyspace.leases());
        }
        self.leader = (self.leader + 1) % self.members.len();
        self.members[self.leader].start_leading(self.now, self.keyspace.leases());
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        while let Some(command) = self.members[self.leader].due_command(self.now) {
            self.members[self.leader].on_proposed(&command);
            self.apply(command);
        }
    }

    /// Calls `change` every `period` ticks. Returns how long the lease lasts.
    fn lifetime(&mut self, period: u32, change: fn(&mut Self)) -> Duration {
        for tick in 0..1000 {
            if tick % period == 0 {
                change(self);
            }
            self.tick();
            if self.keyspace.lease(LEASE).is_none() {
                return TICK * (tick + 1);
            }
        }
        Duration::MAX
    }
}

#[test]
fn an_abandoned_lease_ends_at_any_rate_of_leader_changes_and_never_early() {
    for period in 1..200 {
        for renewal_at in [1, 10, 19, 30, 100] {
            let mut cluster = Cluster::with_lease();
            cluster.change_leader();
            (0..renewal_at).for_each(|_| cluster.tick());
            let renewed = cluster.members[cluster.leader].renew(cluster.now, LEASE).expect("alive");
            if renewed.needs_checkpoint {
                cluster.apply(Command::LeaseCheckpoint { remaining: vec![(LEASE, renewed.ttl)] });
            }
            let lifetime = cluster.lifetime(period, Cluster::change_leader);
            assert!((TTL..=2 * TTL).contains(&lifetime), "{period}, {renewal_at}: {lifetime:?}");
        }
    }
}

#[test]
fn an_abandoned_lease_ends_while_all_members_keep_restarting() {
    let lifetime = Cluster::with_lease().lifetime(30, |cluster| {
        cluster.members = Default::default();
        cluster.change_leader();
    });
    assert!((TTL..=2 * TTL).contains(&lifetime), "{lifetime:?}");
}

/// An older leader writes no marker, and can renew the lease at the end of its leadership.
#[test]
fn a_leadership_without_a_marker_uses_up_no_time() {
    let mut cluster = Cluster::with_lease();
    cluster.change_leader();
    cluster.tick();
    cluster.change_leader();
    cluster.now = cluster.now + TTL;
    assert_eq!(cluster.lifetime(u32::MAX, Cluster::change_leader), TTL);
}

#[test]
fn an_outage_uses_up_one_second_at_most() {
    let mut cluster = Cluster::with_lease();
    cluster.change_leader();
    cluster.tick();
    cluster.now = cluster.now + 100 * TTL;
    assert_eq!(cluster.lifetime(u32::MAX, Cluster::change_leader), TTL - Duration::from_secs(1));
}
