//! The conformance cases. Each is a function named after the property that it checks.

mod faults;
mod incidents;
mod keys;
mod leases;
mod locks;
mod model;
mod primitives;
mod wait_queues;

pub use faults::outlast_connections_that_hang;

use std::fmt;

use futures_util::future::{BoxFuture, LocalBoxFuture};

use crate::{CaseContext, Deployment};

/// A case that shares its servers with other cases.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) run: fn(CaseContext) -> BoxFuture<'static, ()>,
}

/// A case that injects server or network faults.
pub(crate) struct FaultCase {
    pub(crate) name: &'static str,
    pub(crate) run: for<'a> fn(CaseContext, &'a mut Deployment) -> LocalBoxFuture<'a, ()>,
}

macro_rules! cases {
    ($($module:ident: $($case:ident)*;)*) => {
        &[$($(Case {
            name: concat!(stringify!($module), "::", stringify!($case)),
            run: |context| Box::pin($module::$case(context)),
        },)*)*]
    };
}

macro_rules! faults {
    ($module:ident: $($fault:ident)*) => {
        &[$(FaultCase {
            name: concat!(stringify!($module), "::", stringify!($fault)),
            run: |context, deployment| Box::pin($module::$fault(context, deployment)),
        },)*]
    };
}

/// The cases that inject no server faults, and so can run in parallel.
pub(crate) const CASES: &[Case] = cases! {
    locks:
        one_holds_at_a_time_and_tokens_grow
        a_busy_lock_fails_immediately_or_at_the_timeout
        waiters_acquire_in_fifo_order
        a_wait_that_is_cancelled_anywhere_leaves_nothing
        a_release_wakes_few
        names_are_compared_byte_by_byte
        invalid_names_are_rejected
        a_lock_is_reentrant_for_its_owner
        a_dropped_guard_frees_the_lock
        a_failed_release_is_retried
        a_delayed_enter_does_not_hold_the_lock
        a_delayed_leave_does_not_release_the_next_claim
        holders_and_waiters_are_listed;
    leases:
        the_lock_of_a_killed_holder_expires
        a_paused_holder_notices_its_loss_on_resume
        a_lease_is_renewed
        a_renewal_finds_a_missing_and_a_returned_claim
        a_long_lease_is_clamped_to_the_maximum
        the_lock_delay_applies_only_after_a_crash
        a_crashed_waiter_does_not_block_the_queue
        two_processes_take_turns
        closing_frees_everything
        a_guard_dropped_at_the_end_of_main_is_released
        a_client_outlives_the_runtime_that_it_was_opened_on
        a_lock_survives_the_shutdown_of_another_runtime;
    primitives:
        readers_share_and_a_writer_is_alone
        a_read_lock_cannot_be_upgraded
        readers_do_not_starve_a_writer
        a_semaphore_limits_concurrent_holders
        permits_of_a_dead_holder_come_back
        observers_see_each_leader
        a_group_tracks_its_members
        a_share_outlives_its_source
        a_barrier_opens_when_all_parties_arrive;
    wait_queues:
        entering_twice_creates_one_member
        a_no_wait_claim_does_not_join_the_queue
        a_waiter_with_an_expired_lease_is_not_admitted
        an_unrenewed_lease_expires
        blockers_are_correct_in_a_long_queue;
    keys:
        a_key_holds_what_was_written_last
        conditional_writes_are_atomic
        revisions_grow_across_a_deletion
        keys_are_listed_by_prefix
        keys_are_listed_in_pages
        each_write_of_a_batch_has_its_own_condition
        locks_are_not_listed_as_keys
        a_key_with_a_ttl_expires
        a_watch_reports_the_latest_state;
    model:
        random_calls_of_keys_equal_the_model
        random_calls_of_wait_queues_equal_the_model;
};

/// The cases that inject server or network faults.
pub(crate) const FAULT_CASES: &[FaultCase] = faults! {
    faults:
    a_cut_connection_is_survived
    a_retried_enter_finds_its_queue_member
    a_silent_server_is_not_a_busy_lock
    a_waiter_waits_for_an_unreachable_server
    a_loss_is_noticed_before_another_holds
    the_lock_delay_outlasts_a_healed_partition
    tokens_grow_over_a_restart
    the_loss_of_one_server_is_survived
};

/// The cases that operate a server. Each has a deployment of its own.
pub(crate) const INCIDENTS: &[FaultCase] = faults! {
    incidents:
    a_blocked_server_gets_few_connections
    a_demoted_server_grants_nothing
    a_restore_from_an_older_copy_leaves_one_holder
};

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl fmt::Debug for FaultCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
