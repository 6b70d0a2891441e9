//! What happens to a request between a process and the engine.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use althing::{Error, ErrorKind};
use althing_engine_api::sync::Mutex;
use althing_engines_memory::Backup;
use althing_spawn::simulation::outside;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::mix::{Dice, Switch};
use crate::sagas;
use crate::scenario::ENGINE_URL;
use crate::world::{self, FAULTS_END, require};

/// How long a driver waits for a reply.
const TIMEOUT: Duration = Duration::from_secs(3);
const FAULTS: [Switch; 5] = [
    Switch::LateRequests,
    Switch::LostRequests,
    Switch::DoubledRequests,
    Switch::LateReplies,
    Switch::LostReplies,
];
/// All processes together may send this many requests for each piece of work,
const REQUESTS_PER_PIECE: u64 = 40;
/// and this many for each subject and second.
const REQUESTS_PER_SECOND: u64 = 120;

static CONDITION: LazyLock<watch::Sender<Condition>> = LazyLock::new(Default::default);

#[derive(Debug, Default)]
struct Condition {
    is_down: bool,
    is_full: bool,
    failovers: u64,
    /// The processes that cannot reach it.
    cut_off: BTreeSet<String>,
}

pub(crate) fn failovers() -> u64 {
    CONDITION.borrow().failovers
}

pub(crate) async fn cut_off(process: &str, length: Duration) {
    CONDITION.send_modify(|condition| _ = condition.cut_off.insert(process.to_owned()));
    sleep(length).await;
    CONDITION.send_modify(|condition| _ = condition.cut_off.remove(process));
}

/// Takes the engine down or back, and fills its disk, now and then.
pub(crate) fn disturb_engine() {
    world::now_and_then(Switch::EngineDown, async |mut dice| {
        let length = world::fault_length(&mut dice);
        world::note_fault(Switch::EngineDown, length, "engine", format!("is down for {length:?}"));

        CONDITION.send_modify(|condition| condition.is_down = true);
        sleep(length).await;
        CONDITION.send_modify(|condition| condition.is_down = false);
    });
    world::now_and_then(Switch::EngineGoesBack, async |mut dice| {
        let backup = Backup::take(&ENGINE_URL.parse().expect("a URL"));
        let lag = world::fault_length(&mut dice) / 2;
        sleep(lag).await;
        let event = format!("fails over to a standby that is {lag:?} behind");
        world::note_fault(Switch::EngineGoesBack, Duration::ZERO, "engine", event);

        let fail_over = || {
            backup.restore();
            CONDITION.send_modify(|condition| condition.failovers += 1);
        };
        if world::has(Switch::Sagas) { sagas::note_losses_of(fail_over).await } else { fail_over() }
    });
    world::now_and_then(Switch::EngineFull, async |mut dice| {
        let length = world::fault_length(&mut dice);
        world::note_fault(Switch::EngineFull, length, "engine", format!("is full for {length:?}"));

        CONDITION.send_modify(|condition| condition.is_full = true);
        sleep(length).await;
        CONDITION.send_modify(|condition| condition.is_full = false);
    });
}

/// One call of the engine, which can be executed late or twice.
pub(crate) struct Request<T> {
    pub(crate) name: &'static str,
    pub(crate) needs_room: bool,
    pub(crate) execute: Box<dyn Fn() -> BoxFuture<'static, Result<T, Error>> + Send + Sync>,
}

/// The connection of one process.
#[derive(Debug)]
pub(crate) struct Connection {
    process: String,
    dice: Mutex<Dice>,
    /// The faults that this connection can have, and the percentage of requests that get one.
    faults: Vec<Switch>,
    fault_percent: u32,
    /// A network drops packets, or refuses them.
    hangs_when_cut_off: bool,
    /// The connection of an operator, which no fault strikes.
    is_direct: bool,
}

impl Connection {
    pub(crate) fn new(process: &str) -> Self {
        let mut dice = world::dice(&format!("connection of {process}"));
        let faults = FAULTS.into_iter().filter(|fault| world::has(*fault)).collect();
        let fault_percent = *dice.pick(&[1, 3, 12]);
        let hangs_when_cut_off = dice.percent(50);
        Self {
            process: process.to_owned(),
            dice: Mutex::new(dice),
            faults,
            fault_percent,
            hangs_when_cut_off,
            is_direct: false,
        }
    }

    pub(crate) fn direct() -> Self {
        Self { is_direct: true, ..Self::new("operator") }
    }

    pub(crate) async fn send<T: Send + 'static>(&self, request: Request<T>) -> Result<T, Error> {
        if self.is_direct {
            return (request.execute)().await;
        }
        self.travel(request.name).await?;
        if request.needs_room && CONDITION.borrow().is_full {
            return Err(Error::new(ErrorKind::Server, "the disk is full").with_full(true));
        }

        if let Some((fault, delay)) = self.draw_fault() {
            return self.send_with_fault(request, fault, delay).await;
        }
        let reply = outside((request.execute)()).await;
        // The process can die before it has the reply.
        yield_now().await;
        reply
    }

    /// Sends a request that the engine answers only at a change.
    pub(crate) async fn wait(
        &self,
        name: &str,
        change: BoxFuture<'_, Result<(), Error>>,
    ) -> Result<(), Error> {
        self.travel(name).await?;

        let mut condition = CONDITION.subscribe();
        let failovers = failovers();
        let is_broken = |now: &Condition| {
            now.is_down || now.failovers > failovers || now.cut_off.contains(&self.process)
        };
        tokio::select! {
            result = outside(change) => result,
            _ = condition.wait_for(is_broken) => Err(no_reply()),
        }
    }

    async fn travel(&self, name: &str) -> Result<(), Error> {
        let (requests, pieces) = world::count_request();
        let subjects = Switch::SUBJECTS.into_iter().filter(|subject| world::has(*subject)).count();
        let seconds = world::now().as_secs() + 3;
        let allowed = pieces * REQUESTS_PER_PIECE + subjects as u64 * seconds * REQUESTS_PER_SECOND;
        require!(
            RequestsAreBounded,
            requests <= allowed,
            "`{name}` of {} is request {requests}, for {pieces} pieces of work",
            self.process
        );

        let latency = self.dice.lock().millis(1, 4);
        sleep(latency).await;
        let is_cut_off = CONDITION.borrow().cut_off.contains(&self.process);
        if is_cut_off && self.hangs_when_cut_off {
            sleep(TIMEOUT).await;
            return Err(no_reply());
        }
        if is_cut_off || CONDITION.borrow().is_down {
            return Err(Error::new(ErrorKind::Unreachable, "the connection is refused"));
        }
        Ok(())
    }

    fn draw_fault(&self) -> Option<(Switch, Duration)> {
        let mut dice = self.dice.lock();
        let is_possible = !self.faults.is_empty() && world::now() + TIMEOUT < FAULTS_END;
        (is_possible && dice.percent(self.fault_percent))
            .then(|| (*dice.pick(&self.faults), world::fault_length(&mut dice)))
    }

    async fn send_with_fault<T: Send + 'static>(
        &self,
        Request { name, execute, .. }: Request<T>,
        fault: Switch,
        delay: Duration,
    ) -> Result<T, Error> {
        let note = |event: &str| {
            let event = format!("`{name}`: {event}");
            world::note_fault(fault, delay.max(TIMEOUT), &self.process, event);
        };
        // Such a request arrives even if its sender has given up or died.
        let arrive_late = || {
            let execution = execute();
            tokio::spawn(async move {
                sleep(delay).await;
                execution.await
            })
        };

        let reply = async {
            match fault {
                Switch::LateRequests => {
                    note(&format!("the request takes {delay:?}"));
                    arrive_late().await.expect("the engine does not panic")
                }
                Switch::DoubledRequests => {
                    note(&format!("the request arrives again in {delay:?}"));
                    arrive_late();
                    drop(outside(execute()).await);
                    // A driver reports a success only if no copy of the request can follow.
                    Err(no_reply())
                }
                Switch::LateReplies => {
                    note(&format!("the reply takes {:?}", delay / 3));
                    let reply = outside(execute()).await;
                    sleep(delay / 3).await;
                    reply
                }
                Switch::LostReplies => {
                    note("the reply is lost");
                    drop(outside(execute()).await);
                    std::future::pending().await
                }
                _ => {
                    note("the request is lost");
                    std::future::pending().await
                }
            }
        };
        timeout(TIMEOUT, reply).await.unwrap_or_else(|_| Err(no_reply()))
    }
}

fn no_reply() -> Error {
    Error::new(ErrorKind::Unknown, "the engine does not reply")
}
