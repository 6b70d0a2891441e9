//! The harness of cases that share servers. A case that does not run is ignored, and never passes.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use libtest_mimic::{Arguments, Completion, Trial};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::queue::Engine;
use crate::runner::runtime;
use crate::{Deployment, connect};

/// Names a server that the contributor has started.
const URL_VARIABLE: &str = "ALTHING_TEST_URL";

static ARGUMENTS: LazyLock<Arguments> = LazyLock::new(Arguments::from_args);

/// An engine with its servers, on which a suite runs.
#[derive(Clone)]
pub struct Setup {
    pub(crate) name: String,
    /// Starts the name of each test.
    pub(crate) prefix: String,
    pub(crate) needs: &'static str,
    /// What the cases need in addition that block, demote or restore its servers.
    pub(crate) incident_needs: &'static str,
    /// What the cases need in addition that kill its servers or clients, one case at a time.
    pub(crate) fault_needs: &'static str,
    /// What the cases need in addition whose code knows no engine.
    pub(crate) neutral_needs: &'static str,
    /// Whether its queues answer as those of `mem:` do.
    pub(crate) equals_model: bool,
    /// Whether the tables of the manual must have a row with its name.
    pub(crate) is_documented: bool,
    /// Follows the names that the cases store, on a server that outlives the run.
    pub(crate) suffix: String,
    start: Arc<dyn Fn() -> Option<Deployment> + Send + Sync>,
}

impl Setup {
    /// Describes an engine. `needs` lists names of [`althing_testbed::needs`], with commas.
    pub fn new(
        name: &str,
        needs: &'static str,
        start: impl Fn() -> Option<Deployment> + Send + Sync + 'static,
    ) -> Self {
        Self {
            name: name.to_owned(),
            prefix: format!("{name}::"),
            needs,
            incident_needs: "",
            fault_needs: "",
            neutral_needs: "",
            equals_model: false,
            is_documented: false,
            suffix: String::new(),
            start: Arc::new(start),
        }
    }

    /// Returns the engine `given`, if `ALTHING_TEST_URL` is set. No case stops its servers.
    pub fn given() -> Option<Self> {
        let url = std::env::var(URL_VARIABLE).ok()?;
        let setup = Self::new("given", "", move || Some(Deployment::local(&url)));
        Some(Self { suffix: format!("_{:06x}", rand::random::<u32>() >> 8), ..setup })
    }

    /// Adds the test that compares its guarantees with its row in the manual.
    #[must_use]
    pub fn documented(self) -> Self {
        Self { is_documented: true, ..self }
    }

    /// Leaves the incidents to a soak. On a cluster, they start nine more servers.
    #[must_use]
    pub fn with_incidents_in_soak(self) -> Self {
        Self { incident_needs: "soak", ..self }
    }

    /// Leaves the faults to `cargo xtask test`, where other tests run while they wait.
    #[must_use]
    pub fn with_faults_in_xtask(self) -> Self {
        Self { fault_needs: "time", ..self }
    }

    /// Leaves jobs and schedules to a soak, but for one case of each. Their code knows no engine.
    #[must_use]
    pub fn with_jobs_in_soak(self) -> Self {
        Self { neutral_needs: "soak", ..self }
    }

    /// Leaves out the cases that hold for each engine whose queues answer as those of `mem:` do.
    #[must_use]
    pub fn equal_to_model(self) -> Self {
        Self { equals_model: true, ..self }
    }

    pub(crate) fn of_engine(&(name, start): &Engine) -> Self {
        Self::new(name, "", start)
    }

    pub(crate) fn start(&self) -> Deployment {
        (self.start)().unwrap_or_else(|| {
            assert!(self.needs.is_empty(), "the test needs {}", self.needs);
            resume_unwind(Box::new(Ignored("the engine is not installed".to_owned())))
        })
    }

    /// Returns the name under which a case stores its locks or its queue.
    pub(crate) fn stored_name(&self, case: &str) -> &'static str {
        // The suffix replaces the end, because some names are as long as that of a job can be.
        let kept = case.len() - self.suffix.len();
        format!("{case:.kept$}{}", self.suffix).leak()
    }
}

impl std::fmt::Debug for Setup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// Returns a test. With any `needs`, it exists only with the feature `servers`, and behaves like
/// one with `#[ignore = "needs ..."]`.
pub fn trial(name: String, needs: &[&str], case: impl FnOnce() + Send + 'static) -> Option<Trial> {
    let needs = Vec::from_iter(needs.iter().copied().filter(|need| !need.is_empty())).join(", ");
    if !needs.is_empty() && !cfg!(feature = "servers") {
        return None;
    }

    // The harness prints no reason for a test with the flag, so the flag serves only to select.
    let has_flag = ARGUMENTS.ignored && !needs.is_empty();
    let trial = Trial::ignorable_test(name, move || {
        if !(needs.is_empty() || ARGUMENTS.ignored || ARGUMENTS.include_ignored) {
            return Ok(Completion::ignored_with(format!("needs {needs}")));
        }
        match catch_unwind(AssertUnwindSafe(case)).map_err(|panic| panic.downcast::<Ignored>()) {
            Ok(()) => Ok(Completion::Completed),
            Err(Ok(ignored)) => Ok(Completion::ignored_with(ignored.0)),
            Err(Err(panic)) => resume_unwind(panic),
        }
    });
    Some(trial.with_ignored_flag(has_flag))
}

/// Runs the selected tests, at most `threads` at a time. Returns whether none fails.
pub fn run(threads: usize, trials: impl IntoIterator<Item = Option<Trial>>) -> bool {
    // Cases on SQLite take no port, and together open more than the 256 files of a shell on macOS.
    althing_os::process::raise_file_limit();
    let mut trials = Vec::from_iter(trials.into_iter().flatten());
    trials.retain(|trial| !ARGUMENTS.is_filtered_out(trial));
    let threads = ARGUMENTS.test_threads.map_or(threads, |wanted| wanted.min(threads));
    let arguments = Arguments { test_threads: Some(threads), ..ARGUMENTS.clone() };
    trials.is_empty() || !libtest_mimic::run(&arguments, trials).has_failed()
}

/// Takes all results, also after a failure. Returns the exit code of the test program.
pub fn exit_code(results: impl IntoIterator<Item = bool>) -> ExitCode {
    let wants_given = ARGUMENTS.filter.as_ref().is_some_and(|name| name.starts_with("given::"));
    if wants_given && Setup::given().is_none() {
        eprintln!("error: the tests `given::` need the URL of your server in {URL_VARIABLE}");
        return ExitCode::FAILURE;
    }
    let failures = results.into_iter().filter(|has_passed| !has_passed).count();
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Ends a case as ignored, because the engine lacks what the case is about.
pub(crate) fn does_not_apply(reason: &str) -> ! {
    resume_unwind(Box::new(Ignored(format!("does not apply: {reason}"))))
}

/// Unwinds from a case to its harness, with the reason.
struct Ignored(String);

/// Servers that start with the first case that asks for them, and stop after the last case.
pub(crate) struct SharedServers {
    pub(crate) setup: Setup,
    deployment: Mutex<Option<Deployment>>,
    /// Spares the other cases the wait for servers that do not come up.
    has_failed: AtomicBool,
}

impl SharedServers {
    pub(crate) fn new(setup: &Setup) -> Arc<Self> {
        Arc::new(Self {
            setup: setup.clone(),
            deployment: Mutex::default(),
            has_failed: false.into(),
        })
    }

    pub(crate) fn lock(&self) -> MappedMutexGuard<'_, Deployment> {
        let deployment = self.deployment.lock();
        MutexGuard::map(deployment, |started| started.get_or_insert_with(|| self.start()))
    }

    fn start(&self) -> Deployment {
        assert!(!self.has_failed.load(Relaxed), "the servers did not start for an earlier case");
        let started = catch_unwind(AssertUnwindSafe(|| {
            // A panic while the deployment is at hand prints the logs of its servers.
            let deployment = self.setup.start();
            runtime().block_on(async { drop(connect(&deployment.url()).await) });
            deployment
        }));
        started.unwrap_or_else(|panic| {
            self.has_failed.store(!panic.is::<Ignored>(), Relaxed);
            resume_unwind(panic)
        })
    }
}
