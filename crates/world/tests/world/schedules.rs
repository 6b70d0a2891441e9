//! Every process runs one schedule, whose ticks are calls or messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing::Error;
use althing::queue::Message;
use althing::schedule::{Cron, Missed, Tick};
use althing::work::{Attempt, Failure};
use althing_engine_api::clock;
use althing_engine_api::sync::Mutex;
use tokio::time::sleep;

use crate::ledger;
use crate::machines::{Program, Service};
use crate::mix::Switch;
use crate::rules::Rule;
use crate::scenario::wait_for_end;
use crate::world::{self, FAULTS_END, LEASE, RECOVERY_TIME, has, require};

const NAME: &str = "report";
const QUEUE: &str = "ticks";
const PERIOD_SECONDS: u64 = 2;
/// The faults that can come between the choice of a tick and its start.
const DELAYS: &[Switch] = &[
    Switch::Freezes,
    Switch::CutOffs,
    Switch::WrongClocks,
    Switch::LateRequests,
    Switch::LostRequests,
    Switch::DoubledRequests,
    Switch::LateReplies,
    Switch::LostReplies,
    Switch::EngineDown,
    Switch::EngineFull,
];

static TICKS: Mutex<Ticks> = Mutex::new(Ticks {
    started: BTreeSet::new(),
    ids: BTreeMap::new(),
    running: 0,
    last_start: Duration::ZERO,
});

struct Ticks {
    /// By their Unix times.
    started: BTreeSet<u64>,
    /// The IDs of their messages.
    ids: BTreeMap<u64, String>,
    /// It includes those of killed processes.
    running: u32,
    last_start: Duration,
}

pub(crate) fn start() -> Vec<Service> {
    let mut services: Vec<Service> = vec![Arc::new(|program| Box::pin(run_schedule(program)))];
    if has(Switch::TicksAsMessages) {
        services.push(Arc::new(|program| Box::pin(consume_ticks(program))));
    }
    services
}

pub(crate) async fn finish() -> Result<(), Error> {
    wait_for_end(async || {
        let has_ticked = TICKS.lock().last_start > FAULTS_END + Duration::from_secs(1);
        Ok((!has_ticked).then(|| "no tick starts".to_owned()))
    })
    .await?;

    if has(Switch::CatchUp) && world::is_promised(Rule::NoTickSkipped) {
        world::meet(Switch::CatchUp);
        // A fault can cost the one call that was stored but not started. A message waits for at
        // most its lease.
        let allowed = if has(Switch::TicksAsMessages) { 0 } else { world::fault_count() };
        let last = *TICKS.lock().started.last().expect("a tick has started");
        if skipped_before(last).len() > allowed {
            sleep(RECOVERY_TIME).await;
        }

        let skipped = skipped_before(last);
        require!(NoTickSkipped, skipped.len() <= allowed, "the ticks {skipped:?} have not run");
    }
    Ok(())
}

fn skipped_before(last: u64) -> Vec<u64> {
    let started = &TICKS.lock().started;
    let all = (*started.first().unwrap_or(&last)..last).step_by(PERIOD_SECONDS as usize);
    all.filter(|time| !started.contains(time)).collect()
}

async fn run_schedule(program: Program) -> Result<(), Error> {
    let cron = Cron::new(&format!("*/{PERIOD_SECONDS} * * * * *"))?;
    let missed = match (has(Switch::CatchUp), has(Switch::SkipMissed)) {
        (true, _) => Missed::All,
        (false, true) => {
            world::meet(Switch::SkipMissed);
            Missed::Skip
        }
        (false, false) => Missed::Latest,
    };
    let schedule = program.althing.schedule(NAME, cron).missed(missed).lease(LEASE);
    let worker = program.worker(1);

    if has(Switch::TicksAsMessages) {
        let message = |tick: Tick| Message::new(unix_seconds(tick.time).to_string());
        schedule.send_on(worker, program.althing.queue(QUEUE), message).await
    } else {
        schedule.run_on(worker, move |tick, _| call(program.name.clone(), tick)).await
    }
}

async fn call(process: Arc<str>, tick: Tick) -> Result<(), Failure> {
    let time = unix_seconds(tick.time);
    let is_first = record_start(&process, time);
    require!(TickOnce, is_first, "tick {time} starts again on {process}");

    let age = clock::system_time().duration_since(tick.time).unwrap_or_default();
    let is_stale = age.as_secs() > PERIOD_SECONDS && !has(Switch::CatchUp);
    let is_excused = world::has_met(DELAYS);
    require!(NoStaleTick, !is_stale || is_excused, "tick {time} starts {age:?} late");

    let _running = scopeguard::guard((), |()| TICKS.lock().running -= 1);
    TICKS.lock().running += 1;
    let is_alone = TICKS.lock().running == 1;
    require!(TickOnce, is_alone || world::has_had_faults(), "tick {time} starts beside another");

    work(time).await;
    Ok(())
}

async fn consume_ticks(program: Program) -> Result<(), Error> {
    let consumer =
        program.althing.queue(QUEUE).consumer().lease(LEASE).attempts(100).start().await?;
    let consuming = program.worker(2).consume(consumer);
    consuming.run(move |attempt| handle_message(program.name.clone(), attempt)).await
}

async fn handle_message(process: Arc<str>, attempt: Attempt) -> Result<(), Failure> {
    world::meet(Switch::TicksAsMessages);
    let time = str::from_utf8(attempt.body())?.parse()?;
    record_start(&process, time);

    let id = attempt.message().id.as_deref().unwrap_or_default();
    let first_id = TICKS.lock().ids.entry(time).or_insert_with(|| id.to_owned()).clone();
    require!(TickOnce, id == first_id, "tick {time} is sent as {first_id} and as {id}");
    let is_done = attempt.is_held() && ledger::history(id).completions > 0;
    require!(TickOnce, !is_done, "{id} is delivered although it is done");

    work(time).await;
    Ok(())
}

/// Returns whether it is the first start of this tick.
fn record_start(process: &str, time: u64) -> bool {
    world::meet(Switch::Schedules);
    world::note_start(process, format_args!("tick {time}"));

    let mut ticks = TICKS.lock();
    ticks.last_start = world::now();
    ticks.started.insert(time)
}

async fn work(time: u64) {
    let mut dice = world::dice(&format!("tick {time}"));
    if has(Switch::LongTicks) && world::now() < FAULTS_END && dice.percent(30) {
        world::meet(Switch::LongTicks);
        sleep(LEASE + dice.millis(0, 2000)).await;
    }
    sleep(dice.millis(0, 500)).await;
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).expect("a time after 1970").as_secs()
}
