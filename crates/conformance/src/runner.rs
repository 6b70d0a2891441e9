//! The test harness of the suite.

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};

use libtest_mimic::{Arguments, Trial};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::cases::{CASES, FAULTS, Fault};
use crate::site::{Site, connect};
use crate::{Deployment, TEST_TIMEOUT, holder, table};

/// The name of the test that checks `docs/engines.md`.
const PAGE: &str = "docs::the_engine_table_is_up_to_date";

/// Default number of concurrent cases. They mostly wait.
const AT_ONCE: usize = 16;

/// Runs the suite on the engine that `start` starts. Call it from the `main` of a test without a
/// harness. If `start` returns `None`, the suite is skipped, and `start` must report why.
///
/// Most cases share one deployment. Fault cases run one at a time on a second deployment.
pub fn run(start: impl Fn() -> Option<Deployment> + Send + Sync + 'static) -> ExitCode {
    if let Some(code) = holder::run_if_asked() {
        return code;
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(AT_ONCE);
    let names = CASES.iter().map(|case| case.name).chain(FAULTS.iter().map(|fault| fault.name));
    let names = names.chain([PAGE]);
    if arguments.list {
        let trials = names.map(|name| Trial::test(name, || Ok(()))).collect();
        return libtest_mimic::run(&arguments, trials).exit_code();
    }
    let Some(deployment) = start() else { return ExitCode::SUCCESS };
    let url = deployment.url();
    let guarantees = runtime().block_on(async { connect(&url).await.guarantees().clone() });
    let cases = CASES.iter().map(|case| {
        let site = Site::new(&url, case.name, guarantees.clone());
        Trial::test(case.name, move || {
            in_time((case.run)(site));
            Ok(())
        })
    });
    let fragile: Arc<Mutex<Option<Deployment>>> = Arc::default();
    let start = Arc::new(start);
    // Fault cases need servers.
    let faults = if deployment.addresses().is_empty() { &[] } else { FAULTS };
    let faults = faults.iter().map(|fault| {
        let (fragile, start) = (fragile.clone(), start.clone());
        Trial::test(fault.name, move || {
            let mut fragile = fragile.lock().unwrap_or_else(PoisonError::into_inner);
            let deployment =
                fragile.get_or_insert_with(|| start().expect("the engine started before"));
            harm(fault, deployment);
            Ok(())
        })
    });
    let promised = guarantees.clone();
    let page = Trial::test(PAGE, move || {
        table::check(&althing_testbed::test_binary_name(), &promised);
        Ok(())
    });
    let trials = cases.chain(faults).chain([page]).collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    drop(fragile.lock().unwrap_or_else(PoisonError::into_inner).take());
    conclusion.exit_code()
}

fn harm(fault: &Fault, deployment: &mut Deployment) {
    let url = deployment.url();
    runtime().block_on(async {
        let guarantees = connect(&url).await.guarantees().clone();
        let site = Site::new(&url, fault.name, guarantees);
        timeout(3 * TEST_TIMEOUT, (fault.run)(site, deployment))
            .await
            .expect("the test finishes in time");
    });
}

/// Runs a case on its own runtime, with a timeout.
fn in_time(case: impl Future<Output = ()> + Send + 'static) {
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
