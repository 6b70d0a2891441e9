//! Tests of lease expiry and checkpoint timing.

use super::*;

fn at(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(seconds)
}

/// Returns timers that lead since time zero and track lease 7.
fn timers(ttl: i64) -> LeaseTimers {
    let mut timers = LeaseTimers::default();
    timers.start_leading(at(0), std::iter::empty());
    timers.on_granted(at(0), 7, ttl);
    timers
}

/// Proposes and applies all commands that are due.
fn run_due(timers: &mut LeaseTimers, now: Time) -> Vec<Command> {
    let mut commands = Vec::new();
    while let Some(command) = timers.due_command(now) {
        timers.on_proposed(&command);
        match &command {
            Command::LeaseCheckpoint { remaining } => {
                remaining.iter().for_each(|(id, seconds)| timers.on_checkpoint(*id, *seconds));
            }
            Command::LeaseExpire { ids } => ids.iter().for_each(|id| timers.on_removed(*id)),
            other => panic!("unexpected command from the lease timers: {other:?}"),
        }
        commands.push(command);
        assert!(commands.len() < 10, "too many due commands: {commands:?}");
    }
    commands
}

fn expire(id: i64) -> Command {
    Command::LeaseExpire { ids: vec![id] }
}

fn checkpoint(id: i64, seconds: i64) -> Command {
    Command::LeaseCheckpoint { remaining: vec![(id, seconds)] }
}

#[test]
fn a_lease_expires_exactly_at_its_deadline() {
    let mut timers = timers(1);
    assert_eq!(timers.wake_at(), at(1));
    assert_eq!(run_due(&mut timers, at(1) - Duration::from_nanos(1)), []);
    assert_eq!(run_due(&mut timers, at(1)), [expire(7)]);
    assert_eq!(timers.wake_at(), Time::NEVER);
    assert_eq!(timers.renew(at(4), 7), None);
}

#[test]
fn a_renewal_restores_the_full_ttl() {
    let mut timers = timers(4);
    let renewed = timers.renew(at(1), 7);
    assert_eq!(renewed, Some(LeaseTtl { ttl: 4, remaining: 4, needs_checkpoint: false }));
    assert_eq!(run_due(&mut timers, at(4)), [checkpoint(7, 1)]);
    assert_eq!(timers.time_to_live(at(4), 7).map(|timed| timed.remaining), Some(1));
    assert_eq!(run_due(&mut timers, at(5)), [expire(7)]);
}

#[test]
fn a_lease_cannot_be_renewed_after_its_expiry_is_proposed() {
    let mut timers = timers(4);
    let command = timers.due_command(at(4)).expect("the lease has expired");
    timers.on_proposed(&command);
    assert_eq!(timers.renew(at(4), 7), None);
    assert_eq!(timers.time_to_live(at(4), 7), None);
    assert_eq!(timers.due_command(at(9)), None, "an expiry is proposed only once");
}

#[test]
fn a_command_stays_due_until_it_is_proposed() {
    let timers = timers(4);
    assert_eq!(timers.due_command(at(4)), Some(expire(7)));
    assert_eq!(timers.due_command(at(5)), Some(expire(7)));
}

#[test]
fn a_checkpoint_is_due_whenever_the_remaining_time_halves() {
    let mut timers = timers(100);
    assert_eq!(run_due(&mut timers, at(49)), []);
    assert_eq!(run_due(&mut timers, at(50)), [checkpoint(7, 50)]);
    assert_eq!(run_due(&mut timers, at(75)), [checkpoint(7, 25)]);
    assert_eq!(run_due(&mut timers, at(87)), []);
    assert_eq!(
        run_due(&mut timers, at(95)),
        [checkpoint(7, 5)],
        "a late checkpoint has the current value"
    );
    assert_eq!(run_due(&mut timers, at(98)), [checkpoint(7, 2)]);
    assert_eq!(run_due(&mut timers, at(99)), [checkpoint(7, 1)]);
    assert_eq!(run_due(&mut timers, at(100)), [expire(7)]);
}

#[test]
fn a_renewal_after_a_checkpoint_needs_a_new_checkpoint() {
    let mut timers = timers(100);
    run_due(&mut timers, at(50));
    let renewed = |timers: &mut LeaseTimers| {
        timers.renew(at(60), 7).expect("the lease exists").needs_checkpoint
    };
    assert!(renewed(&mut timers));
    assert!(renewed(&mut timers), "the first try may have failed");
    timers.on_checkpoint(7, 100);
    assert!(!renewed(&mut timers));
    assert_eq!(run_due(&mut timers, at(109)), []);
    assert_eq!(run_due(&mut timers, at(110)), [checkpoint(7, 50)]);
}

#[test]
fn a_pending_checkpoint_counts_like_an_applied_one() {
    let mut timers = timers(100);
    let mine = timers.due_command(at(50)).expect("half of the TTL has passed");
    timers.on_proposed(&mine);
    timers.on_checkpoint(7, 100);
    assert!(
        timers.renew(at(51), 7).expect("the lease exists").needs_checkpoint,
        "a lower one is pending"
    );
    timers.on_checkpoint(7, 50);
    timers.on_checkpoint(7, 100);
    assert!(!timers.renew(at(52), 7).expect("the lease exists").needs_checkpoint);
}

#[test]
fn a_new_leader_starts_from_the_last_checkpoint() {
    let leases = [(7, Lease::new(100, 25, Default::default()))];
    let mut timers = LeaseTimers::default();
    assert_eq!(timers.renew(at(0), 7), None, "only the leader renews");
    timers.start_leading(at(1000), leases.iter().map(|(id, lease)| (*id, lease)));
    let timed = timers.time_to_live(at(1000), 7);
    assert_eq!(timed, Some(LeaseTtl { ttl: 100, remaining: 25, needs_checkpoint: false }));
    assert!(timers.renew(at(1010), 7).expect("the lease exists").needs_checkpoint);
    timers.stop_leading();
    assert_eq!((timers.is_leading(), timers.due_command(Time::NEVER)), (false, None));
    assert_eq!(timers.wake_at(), Time::NEVER);
}

#[test]
fn many_leases_expire_in_commands_of_bounded_size() {
    let mut timers = LeaseTimers::default();
    timers.start_leading(at(0), std::iter::empty());
    (1..=2500).for_each(|id| timers.on_granted(at(0), id, 3));
    let counts: Vec<usize> = run_due(&mut timers, at(3))
        .iter()
        .map(|command| match command {
            Command::LeaseExpire { ids } => ids.len(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        counts,
        [LEASES_PER_COMMAND_MAX, LEASES_PER_COMMAND_MAX, 2500 - 2 * LEASES_PER_COMMAND_MAX]
    );
}

#[test]
fn the_longest_lease_fits_the_clock() {
    let mut timers = timers(crate::LEASE_SECONDS_MAX);
    assert_eq!(timers.due_command(at(1_000_000)), None);
    let longest = crate::LEASE_SECONDS_MAX - 1_000_000;
    assert_eq!(timers.time_to_live(at(1_000_000), 7).map(|timed| timed.remaining), Some(longest));
    assert!(timers.renew(at(1_000_000), 7).is_some());
}

#[test]
fn a_checkpoint_never_shortens_a_lease() {
    let mut timers = timers(10);
    // A tick is never exactly on time.
    let late = at(5) + Duration::from_millis(1);
    let commands = run_due(&mut timers, late);
    assert_eq!(commands, [checkpoint(7, 5)]);
    // A restart or a quick election.
    let begins = late + Duration::from_millis(500);
    let mut next = LeaseTimers::default();
    let leases = [(7, Lease::new(10, 5, Default::default()))];
    next.start_leading(begins, leases.iter().map(|(id, lease)| (*id, lease)));
    let ends = next.leases[&7].deadline;
    assert!(ends >= at(10), "expires at {ends:?}, before its TTL of 10 s");
}

#[test]
fn the_second_of_two_pending_checkpoints_also_counts() {
    let mut timers = timers(100);
    let first = timers.due_command(at(50)).expect("half of the TTL has passed");
    timers.on_proposed(&first);
    // Nothing is committed for a while.
    let second = timers.due_command(at(75)).expect("half of the rest has passed");
    timers.on_proposed(&second);
    // Checkpoints in the log: 50, then 100 from an earlier keep-alive, then 25.
    timers.on_checkpoint(7, 50);
    timers.on_checkpoint(7, 100);
    assert!(
        timers.renew(at(76), 7).expect("the lease exists").needs_checkpoint,
        "checkpoint 25 is pending"
    );
}
