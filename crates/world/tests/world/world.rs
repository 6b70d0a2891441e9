//! The one world of this process: its mix, its clock, and what has happened in it.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::OnceLock;
use std::time::Duration;

use althing::{Althing, Error};
use althing_engine_api::sync::Mutex;
use althing_spawn::simulation;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::mix::{Dice, Mix, Switch};
use crate::rules::Rule;

/// No fault starts after this time, and none lasts beyond it.
pub(crate) const FAULTS_END: Duration = Duration::from_secs(14);
/// The lease of every lock, message, task and tick.
pub(crate) const LEASE: Duration = Duration::from_secs(4);
/// The time after a fault in which leases end, and pauses after errors pass.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Precede the timeline and the verdict in the output of the process.
pub(crate) const TIMELINE_MARK: &str = "timeline:\n";
pub(crate) const VERDICT_MARK: &str = "verdict: ";

static WORLD: OnceLock<World> = OnceLock::new();

#[derive(Debug)]
struct World {
    mix: Mix,
    engine: OnceLock<Althing>,
    verdict: Mutex<Verdict>,
    /// Each fault, whom it has struck, and its end.
    faults: Mutex<Vec<(Switch, String, Duration)>>,
}

/// How a run has ended.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) broken: Option<(Rule, String)>,
    /// The switches that have had an effect.
    pub(crate) met: BTreeSet<Switch>,
    #[serde(skip)]
    pub(crate) timeline: Vec<String>,
    pub(crate) requests: u64,
    /// The number of handlers that have started, and of messages that have died or expired.
    pub(crate) pieces_of_work: u64,
}

pub(crate) fn create(mix: Mix) {
    let world =
        World { mix, engine: OnceLock::new(), verdict: Mutex::default(), faults: Mutex::default() };
    WORLD.set(world).expect("a process has one world");
    print!("{TIMELINE_MARK}");
}

fn world() -> &'static World {
    WORLD.get().expect("the world is created")
}

pub(crate) fn set_engine(engine: Althing) {
    world().engine.set(engine).expect("a world has one engine");
}

/// Returns a connection without faults, for the operator and the checks.
pub(crate) fn engine() -> &'static Althing {
    world().engine.get().expect("the engine is open")
}

pub(crate) fn has(switch: Switch) -> bool {
    world().mix.switches.contains(&switch)
}

pub(crate) fn dice(purpose: &str) -> Dice {
    world().mix.dice(purpose)
}

pub(crate) fn now() -> Duration {
    simulation::elapsed().unwrap_or_default()
}

pub(crate) async fn sleep_until(time: Duration) {
    sleep(time.saturating_sub(now())).await;
}

/// Prints a line of the timeline at once, so that a run that hangs has one too.
pub(crate) fn note(who: &str, event: impl Display) {
    println!("{:7.3}  {who:<9} {event}", now().as_secs_f64());
}

pub(crate) fn note_start(who: &str, work: impl Display) {
    count_work();
    note(who, format_args!("starts {work}"));
}

pub(crate) fn count_work() {
    world().verdict.lock().pieces_of_work += 1;
}

/// Records that a switch has had an effect.
pub(crate) fn meet(switch: Switch) {
    world().verdict.lock().met.insert(switch);
}

pub(crate) fn has_met(switches: &[Switch]) -> bool {
    let verdict = world().verdict.lock();
    switches.iter().any(|switch| verdict.met.contains(switch))
}

/// Records a fault that starts now and lasts for this time.
pub(crate) fn note_fault(fault: Switch, lasts: Duration, who: &str, event: impl Display) {
    meet(fault);
    meet(Switch::Faults);
    note(who, event);
    world().faults.lock().push((fault, who.to_owned(), now() + lasts));
}

pub(crate) fn fault_count() -> usize {
    world().faults.lock().len()
}

/// Returns whether this process can have missed the end of a lease that began at this time.
pub(crate) fn was_frozen_since(process: &str, time: Duration) -> bool {
    let faults = world().faults.lock();
    faults
        .iter()
        .any(|(fault, who, end)| *fault == Switch::Freezes && who == process && *end >= time)
}

pub(crate) fn has_had_faults() -> bool {
    has_met(&[Switch::Faults])
}

/// Returns whether no fault can excuse anything now.
pub(crate) fn is_calm() -> bool {
    end_of_faults().is_none_or(|end| now() > end + RECOVERY_TIME)
}

pub(crate) fn end_of_faults() -> Option<Duration> {
    world().faults.lock().iter().map(|(.., end)| *end).max()
}

/// Counts a request to the engine, and returns the numbers of requests and of pieces of work.
pub(crate) fn count_request() -> (u64, u64) {
    let mut verdict = world().verdict.lock();
    verdict.requests += 1;
    (verdict.requests, verdict.pieces_of_work)
}

pub(crate) fn is_promised(rule: Rule) -> bool {
    rule.outlasts_lost_writes() || !has_met(&[Switch::EngineGoesBack])
}

/// Ends the run unless the condition holds. The arguments after it say what has happened.
macro_rules! require {
    ($rule:ident, $condition:expr, $($what:tt)*) => {
        let holds: bool = $condition;
        if !holds && $crate::world::is_promised($crate::rules::Rule::$rule) {
            $crate::world::end(Some(($crate::rules::Rule::$rule, format!($($what)*))));
        }
    };
}
pub(crate) use require;

/// Prints the verdict, and ends the process without a destructor of the killed processes.
pub(crate) fn end(broken: Option<(Rule, String)>) -> ! {
    let verdict = Verdict { broken, ..std::mem::take(&mut *world().verdict.lock()) };
    let json = serde_json::to_string(&verdict).expect("a verdict has a form in JSON");
    println!("{VERDICT_MARK}{json}");
    std::process::exit(0)
}

/// Calls `action` at a few times while the faults last, if the switch is on.
pub(crate) fn now_and_then<F>(switch: Switch, action: impl Fn(Dice) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send,
{
    if !has(switch) {
        return;
    }
    althing_spawn::task(async move {
        let mut times = dice(&format!("{switch:?}"));
        for round in 0.. {
            sleep(times.millis(200, 6000)).await;
            if now() >= FAULTS_END {
                break;
            }
            action(dice(&format!("{switch:?} {round}"))).await;
        }
    });
}

/// The operator's connection has no faults, but a failover can lose a whole queue.
pub(crate) fn expect_no_fault(result: Result<(), Error>) {
    assert!(result.is_ok() || has_met(&[Switch::EngineGoesBack]), "the operator meets {result:?}");
}

/// Returns how long a fault lasts.
pub(crate) fn fault_length(dice: &mut Dice) -> Duration {
    dice.millis(100, 9000).min(FAULTS_END.saturating_sub(now()))
}

/// Panics as a user's handler does, which is no fault of the library.
pub(crate) fn panic_in_handler() -> ! {
    std::panic::resume_unwind(Box::new("the handler has a bug"))
}
