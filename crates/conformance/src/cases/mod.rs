//! What must hold, one function each. Its name is the sentence.

mod faults;
mod keys;
mod leases;
mod locks;
mod others;
mod places;

pub use faults::outlast_connections_that_hang;

use std::fmt;

use futures_util::future::BoxFuture;

use crate::{Deployment, Site};

/// Something that must hold.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) run: fn(Site) -> BoxFuture<'static, ()>,
}

/// Something that must hold while the servers or the way to them fail.
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) run: for<'a> fn(Site, &'a mut Deployment) -> BoxFuture<'a, ()>,
}

macro_rules! cases {
    ($($module:ident: $($case:ident)*;)*) => {
        &[$($(Case {
            name: concat!(stringify!($module), "::", stringify!($case)),
            run: |site| Box::pin($module::$case(site)),
        },)*)*]
    };
}

macro_rules! faults {
    ($($fault:ident)*) => {
        &[$(Fault {
            name: concat!("faults::", stringify!($fault)),
            run: |site, deployment| Box::pin(faults::$fault(site, deployment)),
        },)*]
    };
}

/// All cases that harm nobody, so that they can run at once.
pub(crate) const CASES: &[Case] = cases! {
    locks:
        one_holds_at_a_time_and_tokens_grow
        a_busy_lock_is_refused_at_once_or_in_time
        whoever_waits_is_served_in_order
        a_wait_that_is_cancelled_anywhere_leaves_nothing
        a_release_wakes_few
        names_are_told_apart_byte_by_byte
        names_that_cannot_be_are_refused
        an_owner_holds_twice_and_gives_back_once
        a_dropped_guard_frees_the_lock
        a_release_that_is_refused_is_tried_again
        a_request_that_arrives_too_late_holds_nothing
        a_farewell_that_arrives_too_late_takes_nothing_away
        who_stands_in_line_can_be_seen;
    leases:
        a_holder_that_is_killed_is_followed
        a_holder_that_is_paused_is_lost_before_it_goes_on
        a_lease_is_renewed
        the_longest_lease_is_as_long_as_the_engine_says
        a_delay_keeps_others_away_after_a_death_only
        a_dead_waiter_holds_nobody_up
        two_processes_take_turns
        closing_frees_everything
        a_guard_dropped_at_the_end_of_main_is_released
        a_client_outlives_the_runtime_that_it_was_opened_on
        the_end_of_another_runtime_takes_nothing_away;
    others:
        readers_share_and_a_writer_is_alone
        an_owner_who_reads_does_not_write
        a_writer_gets_its_turn
        a_semaphore_has_so_many_permits
        permits_of_a_dead_holder_come_back
        one_leads_and_all_can_see_who
        a_group_is_who_is_there
        a_barrier_opens_when_all_have_come;
    places:
        a_claim_that_is_made_twice_has_one_place
        who_does_not_want_to_wait_takes_no_place
        a_waiter_whose_lease_has_ended_is_not_admitted
        a_lease_that_nobody_renews_ends
        a_long_line_is_seen_right;
    keys:
        a_key_holds_what_was_written_last
        a_condition_decides_who_writes
        revisions_grow_also_over_a_deletion
        keys_are_listed_by_their_beginning
        a_lock_is_no_entry
        an_entry_ends_by_itself
        a_watch_tells_the_latest;
};

/// All cases that harm the servers or the way to them.
pub(crate) const FAULTS: &[Fault] = faults! {
    a_cut_connection_is_survived
    a_place_whose_answer_was_lost_is_found_again
    a_silent_server_is_not_a_busy_lock
    whoever_waits_does_so_for_the_server_too
    a_loss_is_noticed_before_another_holds
    a_delay_outlasts_the_return_of_who_was_cut_off
    tokens_grow_over_a_restart
    the_loss_of_one_server_is_survived
};

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl fmt::Debug for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
