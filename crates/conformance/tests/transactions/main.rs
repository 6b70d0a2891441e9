//! Transactions over PostgreSQL and MariaDB, while their coordinator, the databases and the network
//! fail at every moment that there is.

mod cancelled;
mod crashes;
mod deciders;
mod network;
mod recovery;
mod refusals;
mod traps;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use althing_conformance::bank::{Bank, serve_if_asked};
use libtest_mimic::{Arguments, Trial};
use tokio::runtime::{Builder, Runtime};

/// A test, in a bank of its own or in one that it shares with others.
enum Test {
    Alone(fn(&Runtime, Bank)),
    Together(fn(&Runtime, &Bank)),
}

macro_rules! tests {
    ($($kind:ident $module:ident::$name:ident,)*) => {
        &[$((
            concat!(stringify!($module), "::", stringify!($name)),
            Test::$kind(|runtime, bank| runtime.block_on($module::$name(bank))),
        )),*]
    };
}

const TESTS: &[(&str, Test)] = tests![
    Alone crashes::whoever_dies_nothing_is_half_done,
    Alone crashes::the_decision_of_a_last_agent_is_found_again,
    Alone network::lost_answers_are_no_answers,
    Alone network::a_connection_that_died_unnoticed_is_replaced,
    Alone network::the_network_is_lost_at_each_message,
    Alone network::a_paused_coordinator_decides_nothing_after_another_took_over,
    Alone traps::the_last_agent_waits_for_its_disk,
    Alone traps::old_witnesses_go_unless_somebody_may_ask,
    Alone deciders::a_file_decides_for_a_server,
    Alone deciders::a_cluster_decides_for_a_server,
    Together refusals::a_server_without_room_for_prepared_transactions_says_so,
    Together refusals::what_a_branch_cannot_do_aborts_it_and_nothing_else,
    Together refusals::a_server_that_can_forget_is_told_of,
    Together refusals::what_a_session_ends_with_refuses_nothing,
    Together refusals::databases_have_names_of_their_own,
    Together traps::money_is_moved_and_outcomes_are_known,
    Together traps::an_error_that_was_swallowed_is_found_at_the_end,
    Together traps::a_transaction_that_was_ended_by_hand_is_noticed,
    Together traps::nothing_is_written_where_no_transaction_has_begun,
    Together traps::a_session_that_was_reset_is_replaced,
    Together traps::a_branch_whose_connection_is_still_there_is_not_done,
    Together traps::databases_of_one_server_are_told_apart,
    Together traps::readers_leave_without_being_prepared,
    Together traps::a_part_that_is_lost_is_reported_and_not_forgotten,
    Together traps::sweeps_leave_live_transactions_alone,
    Together traps::what_is_prepared_after_a_sweep_is_found_by_the_next,
    Together traps::a_log_resolves_nothing_but_its_own,
    Together traps::a_hole_in_the_log_stops_everything,
    Together traps::connections_of_other_pools_take_part,
    Together traps::errors_of_later_statements_are_told,
    Together traps::databases_of_sqlx_take_part,
    Together traps::a_barrier_lets_each_call_through_once,
    Alone cancelled::a_cancelled_statement_affects_no_other_transaction,
    Alone recovery::outcomes_are_known_without_autocommit,
    Together recovery::a_sweep_skips_a_transaction_that_began_during_it,
    Alone recovery::any_prepared_name_is_listed_and_resolved,
];

fn main() -> ExitCode {
    if let Some(code) = serve_if_asked() {
        return code;
    }
    let shared: Arc<OnceLock<Option<Bank>>> = Arc::default();
    let trial = |(name, test): &'static (&str, Test)| {
        let shared = shared.clone();
        Trial::test(*name, move || {
            let runtime = Builder::new_multi_thread().enable_all().build().expect("a runtime");
            match test {
                Test::Alone(test) => {
                    let Some(bank) = runtime.block_on(Bank::open()) else { return Ok(()) };
                    test(&runtime, bank);
                }
                Test::Together(test) => {
                    let open = || runtime.block_on(Bank::open());
                    let Some(bank) = shared.get_or_init(open) else { return Ok(()) };
                    test(&runtime, bank);
                }
            }
            Ok(())
        })
    };
    let mut arguments = Arguments::from_args();
    // Most of the time they wait for a disk or for one that was killed.
    arguments.test_threads.get_or_insert(4);
    let trials = TESTS.iter().map(trial).collect();
    let run = || libtest_mimic::run(&arguments, trials).exit_code();
    let conclusion = catch_unwind(AssertUnwindSafe(run));
    // The servers end with the bank, whatever happened.
    drop(shared);
    conclusion.unwrap_or_else(|panic| resume_unwind(panic))
}
