//! Transactions over PostgreSQL and MariaDB or MySQL while the coordinator, the databases and the
//! network fail.

mod barrier;
mod cancelled;
mod crashes;
mod deciders;
mod network;
mod recovery;
mod refusals;
mod shared_log;
mod sql_log;
mod sql_log_faults;
mod traps;

use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use althing_conformance::bank::{Bank, run_coordinator_if_child};
use althing_conformance::{Deployment, servers, suite};
use tokio::runtime::{Builder, Runtime};

/// A test with its own servers, or on servers shared with other tests.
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
    Alone crashes::commits_are_atomic_at_every_crash_point,
    Alone crashes::the_decision_of_a_last_agent_is_recovered,
    Alone network::lost_requests_and_responses_are_recovered,
    Alone network::a_connection_that_died_unnoticed_is_replaced,
    Alone network::the_network_is_lost_at_each_message,
    Alone network::a_paused_coordinator_decides_nothing_after_another_took_over,
    Alone traps::the_last_agent_waits_for_its_disk,
    Alone traps::old_commit_markers_are_deleted_unless_needed,
    Alone deciders::a_file_decides_for_a_server,
    Alone deciders::a_cluster_decides_for_a_server,
    Alone deciders::another_database_under_the_same_name_decides_nothing,
    Together refusals::exhausted_max_prepared_transactions_is_reported,
    Together refusals::a_statement_that_cannot_be_prepared_aborts,
    Together refusals::non_durable_settings_are_reported,
    Together refusals::a_terminated_session_is_not_a_statement_error,
    Together refusals::database_names_and_logs_are_validated,
    Together traps::money_is_moved_and_outcomes_are_known,
    Together traps::an_error_that_was_swallowed_is_found_at_the_end,
    Together traps::a_transaction_that_was_ended_by_hand_is_noticed,
    Together traps::nothing_is_written_outside_a_transaction,
    Together traps::a_session_that_was_reset_is_replaced,
    Together traps::a_branch_with_an_open_connection_stays_in_doubt,
    Together traps::one_sweep_ends_the_session_that_holds_a_branch,
    Together traps::databases_on_one_server_are_distinguished,
    Together traps::readers_leave_without_being_prepared,
    Together traps::a_lost_branch_is_reported_until_resolved,
    Together traps::sweeps_leave_live_transactions_alone,
    Together traps::a_late_prepare_is_found_by_the_next_sweep,
    Together traps::a_log_resolves_nothing_but_its_own,
    Together traps::a_hole_in_the_log_stops_everything,
    Together traps::connections_of_other_pools_take_part,
    Together traps::errors_of_later_statements_are_reported,
    Together traps::databases_of_sqlx_take_part,
    Alone barrier::a_barrier_lets_each_call_through_once,
    Alone barrier::an_undo_beside_its_step_is_right_at_each_isolation_level,
    Alone cancelled::a_cancelled_statement_affects_no_other_transaction,
    Alone recovery::outcomes_are_known_without_autocommit,
    Together recovery::a_sweep_skips_a_transaction_that_began_during_it,
    Alone recovery::any_prepared_name_is_listed_and_resolved,
    Alone crashes::a_sql_log_recovers_a_coordinator_at_every_point,
    Alone shared_log::running_managers_leave_each_other_alone,
    Alone shared_log::a_manager_that_lacks_a_database_presumes_no_abort,
    Alone shared_log::a_survivor_takes_over_when_the_lease_ends,
    Alone shared_log::a_prepared_branch_of_another_manager_blocks_no_sweep,
    Alone shared_log::a_paused_manager_agrees_with_the_one_that_took_over,
    Alone shared_log::a_decision_waits_for_a_fence_in_progress,
    Alone sql_log_faults::a_lost_response_is_never_reported_as_an_abort,
    Alone sql_log_faults::a_decision_survives_relaxed_server_defaults,
    Alone sql_log_faults::a_dropped_log_presumes_no_abort,
    Alone sql_log_faults::the_table_is_created_once_and_needs_few_privileges,
];

const SOAK_TESTS: &[(&str, Test)] = tests![
    Alone crashes::a_log_in_postgres_survives_every_crash,
    Alone crashes::a_log_in_mysql_survives_every_crash,
    Alone shared_log::answers_are_right_while_managers_fence_each_other,
    Alone sql_log_faults::a_blocked_or_read_only_log_aborts,
];

const POOLER_TESTS: &[(&str, Test)] = tests![
    Alone shared_log::managers_share_a_log_through_a_pooler,
];

fn main() -> ExitCode {
    if let Some(code) = run_coordinator_if_child() {
        return code;
    }
    suite::exit_code([
        run_on("mariadb", "mariadb", servers::mysql),
        // One case starts a MariaDB with other settings.
        run_on("mysql", "mariadb, mysql, soak", servers::oracle_mysql),
    ])
}

fn run_on(engine: &str, needs: &str, start: fn() -> Option<Deployment>) -> bool {
    let shared: Arc<OnceLock<Bank>> = Arc::default();
    let trial = |(name, test): &'static (&str, Test), more_needs| {
        let shared = shared.clone();
        suite::trial(format!("{engine}::{name}"), &["postgres", needs, more_needs], move || {
            let runtime = Builder::new_multi_thread().enable_all().build().expect("a runtime");
            let open = || runtime.block_on(Bank::open_with(start)).expect("both are installed");
            match test {
                Test::Alone(test) => test(&runtime, open()),
                Test::Together(test) => test(&runtime, shared.get_or_init(open)),
            }
        })
    };
    let groups = [(TESTS, ""), (SOAK_TESTS, "soak"), (POOLER_TESTS, "pgbouncer, soak")];
    let trials = groups.iter().flat_map(|(tests, needs)| tests.iter().map(|it| trial(it, *needs)));
    // The tests mostly wait for a disk or a restarting server.
    suite::run(4, trials)
}
