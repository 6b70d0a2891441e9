//! The conformance suite for message queues, and for the jobs that stand on them.
//!
//! To test your own engine, add a test with `harness = false` whose `main` calls [`run`]. An engine
//! declares the features that it lacks, and the suite checks that it refuses them.

mod child;
mod contract;
mod faults;
mod handlers;
mod jobs;
mod model;
mod operating;
mod pacing;
mod purging;
mod schedules;
mod table;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::queue::{
    Consumer, ConsumerBuilder, Counts, Delivery, Feature, Message, QueueGuarantees,
};
use althing::work::{Attempt, Failure, Worker};
use althing::{Althing, Error, ErrorKind, Queue};
use althing_testbed::is_soak;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use libtest_mimic::Trial;
use tokio::time::{sleep, timeout};

pub use child::run_if_child;

use crate::runner::runtime;
use crate::suite::{self, Setup, SharedServers};
use crate::{Deployment, Node, TEST_TIMEOUT, connect};

/// How long a case waits for something that must not happen.
const BRIEFLY: Duration = Duration::from_millis(700);

/// The name of an engine, and the function that starts it. If that returns `None`, its cases are
/// ignored.
pub type Engine = (&'static str, fn() -> Option<Deployment>);

type Case = (&'static str, fn(Context) -> LocalBoxFuture<'static, ()>);
type FaultCase = (&'static str, for<'a> fn(Context, &'a mut Deployment) -> BoxFuture<'a, ()>);

macro_rules! cases {
    ($($module:ident: $($case:ident)*;)*) => {
        &[$($((stringify!($case), |context| Box::pin($module::$case(context))),)*)*]
    };
}

/// The cases that share the servers and run in parallel.
const CASES: &[Case] = cases! {
    contract:
        a_message_arrives_unchanged
        invalid_messages_and_names_are_rejected
        competing_consumers_get_each_message_once
        every_group_gets_every_message
        a_known_id_is_dropped_until_its_retention_ends
        messages_with_one_key_arrive_one_at_a_time_in_order
        delayed_messages_arrive_after_their_time
        a_lease_renews_itself
        a_message_that_is_given_back_arrives_again
        a_poison_message_ends_among_the_dead_and_is_replayed
        a_stop_costs_no_attempt_and_a_panic_only_its_own
        a_consumer_outlives_the_deletion_of_its_group
        the_counts_add_up_after_a_purge
        results_are_listed_by_position_and_by_completion;
    model:
        random_calls_equal_the_model;
    handlers:
        a_queue_of_lower_priority_waits_for_the_higher_one
        a_limit_of_running_messages_holds_across_consumers
        a_stored_policy_replaces_the_settings_of_consumers
        an_idle_consumer_is_woken_without_polling;
    operating:
        a_generated_id_names_a_message_and_drops_none
        peeking_lists_each_message_in_its_state
        an_id_is_found_in_any_state_and_a_wait_can_be_ended
        a_failed_attempt_leaves_a_record
        a_missing_name_is_an_error_with_the_nearest;
    pacing:
        each_early_claim_is_sent_to_a_later_turn
        counts_and_retries_are_exact_beside_many_scheduled_messages;
    purging:
        a_message_replaces_those_of_its_key_that_wait
        a_longest_delay_counts_from_the_first_message_of_a_burst
        the_last_of_racing_replacements_runs
        the_dead_are_limited_in_number_and_age;
    schedules:
        each_tick_runs_once_and_alone;
    faults:
        a_stopped_consumer_cannot_complete_what_another_took_over
        a_message_that_kills_its_consumers_ends_among_the_dead
        a_crash_makes_only_the_message_dead_that_causes_it;
    jobs:
        each_input_of_a_job_ends_as_one_result;
};

/// Like [`CASES`], for what `crates/world` and the comparison with the model prove together. They
/// run on the model, and on the engines that differ from it.
const MODEL_CASES: &[Case] = cases! {
    handlers:
        a_time_limit_frees_the_key_of_a_hung_handler
        a_graceful_stop_finishes_what_runs_and_costs_no_attempt
        an_expired_message_frees_its_key
        a_rate_holds_across_consumers;
    operating:
        a_cancelled_message_is_gone_and_frees_its_key
        a_postponed_message_keeps_its_attempts
        a_paused_group_delivers_nothing;
    purging:
        a_replaced_message_that_is_sent_again_stays_replaced;
};

/// Like [`CASES`], for further rules of code that uses only queues, keys and locks.
const NEUTRAL_CASES: &[Case] = cases! {
    schedules:
        a_sent_tick_waits_for_the_one_before_it
        a_paused_schedule_runs_only_what_is_triggered
        missed_ticks_follow_their_rule
        the_times_of_the_newest_process_hold_while_it_runs;
    jobs:
        a_job_is_submitted_again_only_with_the_same_inputs
        a_long_task_is_handed_back_on_a_stop_and_ends_on_a_cancel
        only_the_input_that_kills_workers_is_set_aside
        a_job_without_all_results_has_not_succeeded
        a_continued_job_repeats_nothing_after_its_retention
        a_halt_sees_every_failure
        a_worker_that_drains_or_hands_back_leaves_the_rest_to_others
        a_stopping_task_can_clean_up
        an_attachment_is_read_whole_until_its_job_is_deleted
        an_endless_submission_is_accepted_once_its_inputs_match
        sticky_keys_stay_on_one_machine;
};

/// The cases that kill servers. They run one at a time, after the others.
const FAULT_CASES: &[FaultCase] = &[
    ("consumers_go_on_after_a_server_restart", |context, deployment| {
        Box::pin(faults::consumers_go_on_after_a_server_restart(context, deployment))
    }),
    ("a_job_survives_dead_workers_and_a_server_restart", |context, deployment| {
        Box::pin(jobs::a_job_survives_dead_workers_and_a_server_restart(context, deployment))
    }),
    ("a_hundred_kills_lose_nothing", |context, deployment| {
        Box::pin(faults::a_hundred_kills_lose_nothing(context, deployment))
    }),
];

/// Like [`FAULT_CASES`], only in a soak.
const SOAK_CASES: &[FaultCase] = &[
    ("a_cluster_works_while_any_node_is_dead", |context, deployment| {
        Box::pin(faults::a_cluster_works_without_any_node(
            context,
            deployment,
            Node::kill,
            Node::start,
        ))
    }),
    ("a_cluster_works_while_any_node_is_cut_off", |context, deployment| {
        // A stopped process keeps its connections, and answers neither peers nor clients.
        let cut = |node: &mut Node| node.pause();
        let heal = |node: &mut Node| node.resume();
        Box::pin(faults::a_cluster_works_without_any_node(context, deployment, cut, heal))
    }),
];

/// Runs the suite on each engine in turn. A test is named `ENGINE::CASE`.
pub fn run(engines: &[Engine]) -> ExitCode {
    let run_engine = |engine| run_on(&Setup::of_engine(engine));
    run_if_child().unwrap_or_else(|| suite::exit_code(engines.iter().map(run_engine)))
}

/// Runs the suite on one engine, after [`run_if_child`]. Returns whether no case fails.
pub fn run_on(setup: &Setup) -> bool {
    let servers = SharedServers::new(setup);
    let parallel = |&(name, case): &Case, needs| {
        trial(name, needs, &servers, move |context, _| finish(3 * TEST_TIMEOUT, case(context)))
    };
    let cases = CASES.iter().map(|case| parallel(case, ""));
    let model_cases = MODEL_CASES.iter().filter(|_| !setup.equals_model);
    let cases = cases.chain(model_cases.map(|case| parallel(case, "")));
    let cases = cases.chain(NEUTRAL_CASES.iter().map(|case| parallel(case, setup.neutral_needs)));
    let row = setup.is_documented.then(|| {
        trial("the_table_is_up_to_date", "", &servers, |context, servers| {
            table::assert_row_up_to_date(&servers.setup.name, &context.guarantees);
        })
    });
    let fault = |&(name, case): &FaultCase, needs| {
        trial(name, needs, &servers, move |context, servers| {
            let limit = if is_soak() { 15 } else { 5 } * TEST_TIMEOUT;
            finish(limit, case(context, &mut servers.lock()));
        })
    };
    let faults = FAULT_CASES.iter().map(|case| fault(case, setup.fault_needs));
    let faults = faults.chain(SOAK_CASES.iter().map(|case| fault(case, "soak")));
    // The cases mostly wait.
    suite::run(8, cases.chain(row)) & suite::run(1, faults)
}

fn trial(
    name: &'static str,
    needs: &str,
    servers: &Arc<SharedServers>,
    case: impl FnOnce(Context, &SharedServers) + Send + 'static,
) -> Option<Trial> {
    let setup = &servers.setup;
    let servers = servers.clone();
    suite::trial(format!("{}{name}", setup.prefix), &[setup.needs, needs], move || {
        let url = servers.lock().url();
        let context = runtime().block_on(Context::new(url, &servers.setup, name));
        case(context, &servers);
    })
}

fn finish(limit: Duration, case: impl Future<Output = ()>) {
    runtime().block_on(async { timeout(limit, case).await }).expect("the test finishes in time");
}

/// An engine, and a queue name that no other case uses.
#[derive(Clone, Debug)]
struct Context {
    url: String,
    name: &'static str,
    /// Ends any other name, so that no earlier run has used it.
    suffix: String,
    guarantees: QueueGuarantees,
    has_processes: bool,
}

impl Context {
    async fn new(url: String, setup: &Setup, case: &str) -> Self {
        let name = setup.stored_name(case);
        let althing = connect(&url).await;
        let has_processes = althing.guarantees().reach > althing::engine::Reach::Process;
        let guarantees = althing.queue(name).guarantees().await.expect("the queues open").clone();
        Self { url, name, suffix: setup.suffix.clone(), guarantees, has_processes }
    }

    async fn connect(&self) -> Althing {
        connect(&self.url).await
    }

    /// Returns the case's queue on a new connection.
    async fn queue(&self) -> Queue {
        self.connect().await.queue(self.name)
    }

    /// Returns the lease for a case in which a lease may end, so that it does not wait long.
    fn short_lease(&self) -> Duration {
        self.guarantees.lease.0.max(Duration::from_secs(2))
    }

    /// Returns the lease for a case that needs each renewal. A renewal must be answered within 45%
    /// of the lease, and a busy server can stall for a second.
    fn renewed_lease(&self) -> Duration {
        self.guarantees.lease.0.max(Duration::from_secs(6))
    }

    fn supports(&self, feature: Feature) -> bool {
        self.guarantees.supports(feature)
    }

    /// Waits until the counts are `expected`, as far as the engine keeps them. Brokers update
    /// their counts with a delay.
    async fn expect_counts(&self, queue: &Queue, mut expected: Counts) {
        if !self.supports(Feature::Totals) {
            expected = Counts { done: 0, purged: 0, duplicates: 0, ..expected };
        }
        expected.sent = expected.done + expected.unfinished() + expected.dead + expected.purged;
        let start = Instant::now();
        loop {
            let found = Counts { oldest: None, ..queue.counts().await.expect("the counts") };
            if found == expected || start.elapsed() > TEST_TIMEOUT / 2 {
                return assert_eq!(found, expected);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

fn kind<T>(result: Result<T, Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

async fn send<M: Into<Message>>(queue: &Queue, messages: impl IntoIterator<Item = M>) {
    queue.send_all(messages).await.expect("the messages are stored");
}

async fn start(consumer: ConsumerBuilder) -> Consumer {
    consumer.start().await.expect("the consumer starts")
}

async fn receive(consumer: &Consumer) -> Delivery {
    let received = timeout(TEST_TIMEOUT, consumer.receive()).await;
    received.expect("a message arrives in time").expect("the engine works")
}

/// Asserts that `consumer` receives nothing for `time`.
async fn receives_nothing(consumer: &Consumer, time: Duration) {
    if let Ok(delivery) = timeout(time, consumer.receive()).await {
        panic!("unexpected: {:?}", delivery.map(|it| it.message().clone()));
    }
}

fn text(delivery: &Delivery) -> &str {
    std::str::from_utf8(delivery.body()).expect("the body is text")
}

/// Returns a value that the handlers of a case can share.
fn shared<T: Sync>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}

/// Runs `handler` on a worker with these `slots`, which stops gracefully when `stop` resolves.
async fn work_until<F: Future<Output = Result<(), Failure>> + Send + 'static>(
    stop: impl Future<Output = ()>,
    consumer: Consumer,
    slots: u32,
    handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
) {
    let worker = Worker::new(slots).unlisted();
    let work = async { worker.consume(consumer).run(handler).await.expect("the engine works") };
    tokio::join!(work, stop.map(|()| worker.stop()));
}

fn text_of(attempt: &Attempt) -> &str {
    str::from_utf8(attempt.body()).expect("the cases send text")
}
