//! One run: the subjects work while faults strike, the faults end, and the work must end too.

use std::io;
use std::time::{Duration, SystemTime};

use althing::{Althing, Error};
use althing_engine_api::support::planted::plant;
use althing_spawn::simulation;
use tokio::runtime::Builder;
use tokio::time::sleep;
use tracing::Level;

use crate::mix::{Mix, Switch};
use crate::rules::Rule;
use crate::world::{self, FAULTS_END, has, require};
use crate::{
    entropy, finds, flows, health, jobs, locks, machines, network, queues, sagas, schedules,
};

pub(crate) const ENGINE_URL: &str = "mem:world";
/// The time after the faults within which all work must end.
pub(crate) const WORK_TIME_MAX: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the mix in this process, prints the verdict, and exits.
pub(crate) fn run(mix: Mix) {
    let seed = mix.seed;
    if let Some(name) = &mix.planted {
        plant(finds::bug_named(name));
    }
    world::create(mix);
    std::panic::set_hook(Box::new(|panic| world::end(Some((Rule::NoPanic, panic.to_string())))));

    // Only a new thread has drawn nothing yet.
    let thread = std::thread::Builder::new().stack_size(16 << 20).spawn(move || {
        entropy::seed_this_thread(seed);
        let log = tracing_subscriber::fmt().with_max_level(Level::WARN).without_time();
        log.with_ansi(false).with_level(false).with_target(false).with_writer(|| LogLine).init();

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(simulate())
    });
    let _ = thread.expect("a thread").join();
}

async fn simulate() {
    let start = Duration::from_secs(1_800_000_000) + world::dice("start").millis(0, 60_000);
    simulation::start_clocks(SystemTime::UNIX_EPOCH + start);
    world::set_engine(Althing::connect(ENGINE_URL).await.expect("the engine opens"));

    let queues = has(Switch::Queues).then(queues::start);
    let locks = has(Switch::Locks).then(locks::start);
    let schedules = has(Switch::Schedules).then(schedules::start);
    let jobs = has(Switch::Jobs).then(jobs::start);
    let flows = has(Switch::Flows).then(flows::start);
    let (steps, coordinator) = has(Switch::Sagas).then(sagas::start).unzip();

    let services = [queues, locks, schedules, jobs, flows, steps].into_iter().flatten().flatten();
    machines::start("web", &Vec::from_iter(services));
    machines::start("txn", coordinator.as_slice());
    machines::disturb();
    network::disturb_engine();

    // The last fault, or pause of an operator, ends at that very time.
    world::sleep_until(FAULTS_END + POLL_INTERVAL).await;
    world::note("world", "the faults have ended");
    let error = finish().await.err();
    world::end(error.map(|error| (Rule::WorkEnds, format!("a check fails: {error}"))))
}

async fn finish() -> Result<(), Error> {
    // A failover can have lost the end of a pause.
    let groups = world::engine().engine().queues().await?;
    for group in groups.groups().await? {
        groups.set_paused(&group, false).await?;
    }

    if has(Switch::Locks) {
        locks::finish().await?;
    }
    if has(Switch::Schedules) {
        schedules::finish().await?;
    }
    if has(Switch::Jobs) {
        jobs::finish().await?;
    }
    if has(Switch::Sagas) {
        sagas::finish().await?;
    }
    if has(Switch::Flows) {
        flows::finish().await?;
    }
    if has(Switch::Queues) {
        queues::finish().await?;
    }
    if has(Switch::Health) {
        health::check().await?;
    }
    Ok(())
}

/// Waits until `unfinished` names nothing.
pub(crate) async fn wait_for_end(
    unfinished: impl AsyncFn() -> Result<Option<String>, Error>,
) -> Result<(), Error> {
    wait_until(FAULTS_END + WORK_TIME_MAX, unfinished).await
}

pub(crate) async fn wait_until(
    deadline: Duration,
    unfinished: impl AsyncFn() -> Result<Option<String>, Error>,
) -> Result<(), Error> {
    while let Some(work) = unfinished().await? {
        require!(WorkEnds, world::now() < deadline, "{work}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Repeats a request as a careful client does, until it succeeds.
pub(crate) async fn insist<T, F>(what: &str, request: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match request().await {
            Ok(reply) => return reply,
            Err(error) => {
                world::note("client", format_args!("cannot {what}: {error}"));
                require!(WorkEnds, error.is_outage(), "the client cannot {what}: {error}");
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Puts the library's warnings into the timeline.
struct LogLine;

impl io::Write for LogLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        // The runner gives the process no certificates.
        if !text.contains("ca-certificates") {
            let process = simulation::current_name().unwrap_or_else(|| "client".to_owned());
            world::note(&process, format_args!("logs: {}", text.trim()));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
