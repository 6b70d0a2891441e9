//! The test harness of the suite.

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::sync::Arc;

use althing_testbed::test_binary_name;
use libtest_mimic::{Arguments, Trial};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::cases::{CASES, FAULT_CASES, FaultCase, INCIDENTS};
use crate::context::{CaseContext, connect};
use crate::operator::Product;
use crate::queue::Engine;
use crate::{Deployment, TEST_TIMEOUT, holder, table};

/// The name of the test that checks `docs/engines.md`.
const ENGINE_TABLE_TEST_NAME: &str = "docs::the_engine_table_is_up_to_date";

/// Default number of concurrent cases. They mostly wait.
const PARALLEL_CASES: usize = 16;

/// Runs the suite on the engine that `start` starts. Call it from the `main` of a test without a
/// harness. If `start` returns `None`, the suite is skipped, and `start` must report why.
///
/// Most cases share one deployment. Fault cases run one at a time on a second deployment.
pub fn run(start: impl Fn() -> Option<Deployment> + Send + Sync + 'static) -> ExitCode {
    holder::run_if_child().unwrap_or_else(|| run_on(&test_binary_name(), "", start))
}

/// Like [`run`], on each engine in turn. A test is named `ENGINE::CASE`.
pub fn run_on_each(engines: &[Engine]) -> ExitCode {
    holder::run_if_child().unwrap_or_else(|| {
        let codes = engines.iter().map(|(name, start)| run_on(name, &format!("{name}::"), *start));
        codes.fold(ExitCode::SUCCESS, |all, one| if all == ExitCode::SUCCESS { one } else { all })
    })
}

fn run_on(
    engine: &str,
    prefix: &str,
    start: impl Fn() -> Option<Deployment> + Send + Sync + 'static,
) -> ExitCode {
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(PARALLEL_CASES);
    let names = CASES
        .iter()
        .map(|case| case.name)
        .chain(FAULT_CASES.iter().chain(INCIDENTS).map(|fault| fault.name));
    let named = |case: &str| format!("{prefix}{case}");
    let names = names.chain([ENGINE_TABLE_TEST_NAME]);
    let listed: Vec<_> = names.map(|name| Trial::test(named(name), || Ok(()))).collect();
    if listed.iter().all(|trial| arguments.is_filtered_out(trial)) {
        return ExitCode::SUCCESS;
    } else if arguments.list {
        return libtest_mimic::run(&arguments, listed).exit_code();
    }
    let Some(deployment) = start() else { return ExitCode::SUCCESS };
    let url = deployment.url();
    let guarantees = runtime().block_on(async { connect(&url).await.guarantees().clone() });
    let cases = CASES.iter().map(|case| {
        let context = CaseContext::new(&url, case.name, guarantees.clone());
        Trial::test(named(case.name), move || {
            run_case((case.run)(context));
            Ok(())
        })
    });
    let fault_deployment: Arc<Mutex<Option<Deployment>>> = Arc::default();
    let start = Arc::new(start);
    // Fault cases need servers.
    let faults = if deployment.addresses().is_empty() { &[] } else { FAULT_CASES };
    let faults = faults.iter().map(|fault| {
        let (fault_deployment, start) = (fault_deployment.clone(), start.clone());
        Trial::test(named(fault.name), move || {
            let mut fault_deployment = fault_deployment.lock();
            let deployment =
                fault_deployment.get_or_insert_with(|| start().expect("the engine started before"));
            run_fault_case(fault, deployment);
            Ok(())
        })
    });
    let incidents = incidents_of(&deployment).iter().map(|incident| {
        let start = start.clone();
        Trial::test(named(incident.name), move || {
            run_fault_case(incident, &mut start().expect("the engine started before"));
            Ok(())
        })
    });
    let (engine, reported) = (engine.to_owned(), guarantees.clone());
    let page = Trial::test(named(ENGINE_TABLE_TEST_NAME), move || {
        table::assert_row_up_to_date(&engine, &reported);
        Ok(())
    });
    let trials = cases.chain(incidents).chain(faults).chain([page]).collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    drop(fault_deployment.lock().take());
    conclusion.exit_code()
}

fn incidents_of(deployment: &Deployment) -> &'static [FaultCase] {
    match deployment.product() {
        None => &[],
        // They start nine more servers.
        Some(Product::Quorum) if std::env::var_os("ALTHING_SOAK").is_none() => &[],
        Some(_) => INCIDENTS,
    }
}

fn run_fault_case(fault: &FaultCase, deployment: &mut Deployment) {
    let url = deployment.url();
    runtime().block_on(async {
        let guarantees = connect(&url).await.guarantees().clone();
        let context = CaseContext::new(&url, fault.name, guarantees);
        timeout(3 * TEST_TIMEOUT, (fault.run)(context, deployment))
            .await
            .expect("the test finishes in time");
    });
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
