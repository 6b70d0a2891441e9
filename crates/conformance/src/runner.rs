//! Runs the suite of locks and keys.

use std::panic::resume_unwind;
use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::cases::{CASES, FAULT_CASES, FaultCase, INCIDENTS};
use crate::context::{CaseContext, connect};
use crate::queue::Engine;
use crate::suite::{self, Setup, SharedServers, does_not_apply};
use crate::{Deployment, TEST_TIMEOUT, holder, table};

/// The name of the test that checks `docs/reference/engines.md`.
const ENGINE_TABLE_TEST_NAME: &str = "docs::the_engine_table_is_up_to_date";

/// Default number of concurrent cases. They mostly wait.
const PARALLEL_CASES: usize = 16;

/// Runs the suite on the engine that `start` starts. Call it from the `main` of a test without a
/// harness. If `start` returns `None`, the cases are ignored.
///
/// Most cases share one deployment. Fault cases run one at a time on a second deployment.
pub fn run(start: impl Fn() -> Option<Deployment> + Send + Sync + 'static) -> ExitCode {
    let mut setup = Setup::new("engine", "", start);
    setup.prefix.clear();
    run_on_setups(&[setup])
}

/// Like [`run`], on each engine in turn. A test is named `ENGINE::CASE`.
pub fn run_on_each(engines: &[Engine]) -> ExitCode {
    run_on_setups(&Vec::from_iter(engines.iter().map(Setup::of_engine)))
}

/// Like [`run_on_each`], with the needs of each engine.
pub fn run_on_setups(setups: &[Setup]) -> ExitCode {
    holder::run_if_child().unwrap_or_else(|| suite::exit_code(setups.iter().map(run_on)))
}

fn run_on(setup: &Setup) -> bool {
    let named = |case: &str| format!("{}{case}", setup.prefix);
    let shared = SharedServers::new(setup);
    let cases = CASES.iter().map(|case| {
        let shared = shared.clone();
        suite::trial(named(case.name), &[setup.needs], move || {
            let url = shared.lock().url();
            run_case((case.run)(context_of(&url, shared.setup.stored_name(case.name))));
        })
    });
    let incidents = INCIDENTS.iter().map(|incident| {
        let servers = SharedServers::new(setup);
        suite::trial(named(incident.name), &[setup.needs, setup.incident_needs], move || {
            let mut deployment = servers.lock();
            if deployment.product().is_none() {
                does_not_apply("the suite cannot operate these servers");
            }
            run_fault_case(incident, &mut deployment);
        })
    });
    let faulty = SharedServers::new(setup);
    let faults = FAULT_CASES.iter().map(|fault| {
        let faulty = faulty.clone();
        suite::trial(named(fault.name), &[setup.needs, setup.fault_needs], move || {
            run_fault_case(fault, &mut faulty.lock());
        })
    });
    let row = setup.is_documented.then(|| {
        let shared = shared.clone();
        suite::trial(named(ENGINE_TABLE_TEST_NAME), &[setup.needs], move || {
            let url = shared.lock().url();
            table::assert_row_up_to_date(&shared.setup.name, context_of(&url, "").guarantees());
        })
    });
    let has_passed = suite::run(PARALLEL_CASES, cases.chain(faults).chain(row));
    drop((shared, faulty));
    // Each starts servers of its own, which would starve the short leases of the other cases.
    has_passed & suite::run(PARALLEL_CASES, incidents)
}

fn context_of(url: &str, case: &'static str) -> CaseContext {
    let guarantees = runtime().block_on(async { connect(url).await.guarantees().clone() });
    CaseContext::new(url, case, guarantees)
}

fn run_fault_case(fault: &FaultCase, deployment: &mut Deployment) {
    if deployment.nodes().is_empty() {
        does_not_apply("the suite has started no server");
    }
    let context = context_of(&deployment.url(), fault.name);
    let case = async { timeout(3 * TEST_TIMEOUT, (fault.run)(context, deployment)).await };
    runtime().block_on(case).expect("the test finishes in time");
}

/// Runs a case on its own runtime, with a timeout.
fn run_case(case: impl Future<Output = ()> + Send + 'static) {
    let runtime = runtime();
    let ended = runtime.block_on(async { timeout(2 * TEST_TIMEOUT, runtime.spawn(case)).await });
    if let Err(error) = ended.expect("the test finishes in time") {
        resume_unwind(error.into_panic());
    }
}

/// Returns a multi-threaded runtime, as an application would have.
pub(crate) fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("threads")
}
