//! The machines, whose processes die, stop, freeze, are cut off and have wrong clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing::work::Worker;
use althing::{Althing, Error};
use althing_engine_api::sync::Mutex;
use althing_spawn::simulation::Process;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use crate::mix::{Dice, Switch};
use crate::{driver, network, world};

/// How long a supervisor waits before it starts a service again that has ended.
pub(crate) const RESTART_PAUSE: Duration = Duration::from_secs(1);
pub(crate) const CLOCK_ERROR_MAX: Duration = Duration::from_secs(6);
const GRACE: Duration = Duration::from_secs(1);
const FAULTS: [Switch; 5] =
    [Switch::Deaths, Switch::Stops, Switch::Freezes, Switch::CutOffs, Switch::WrongClocks];

static MACHINES: Mutex<Vec<Arc<Machine>>> = Mutex::new(Vec::new());

/// What each process of some machines runs.
pub(crate) type Service =
    Arc<dyn Fn(Program) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

/// One life of a machine's process.
#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) name: Arc<str>,
    pub(crate) althing: Althing,
    process: Process,
    workers: Arc<Mutex<Vec<Worker>>>,
    is_stopping: Arc<AtomicBool>,
}

impl Program {
    /// Returns a worker that stops at SIGTERM.
    pub(crate) fn worker(&self, slots: u32) -> Worker {
        let worker = Worker::new(slots).grace(GRACE).machine(&self.name);
        self.workers.lock().push(worker.clone());
        worker
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    fn start(name: &str, services: &[Service]) -> Self {
        let program = Self {
            name: name.into(),
            althing: driver::connect(name),
            process: Process::new(name),
            workers: Arc::default(),
            is_stopping: Arc::default(),
        };
        for service in services {
            tokio::spawn(program.process.own(program.clone().supervise(service.clone())));
        }
        program
    }

    async fn supervise(self, service: Service) {
        while !self.is_stopping() {
            let Err(error) = service(self.clone()).await else { return };
            world::note(&self.name, format_args!("a service fails: {error}"));
            sleep(RESTART_PAUSE).await;
        }
    }
}

struct Machine {
    name: String,
    services: Vec<Service>,
    /// The number of its processes so far, and the last one.
    program: Mutex<(u32, Program)>,
    /// One fault at a time strikes it.
    is_disturbed: AtomicBool,
}

impl Machine {
    fn program(&self) -> Program {
        self.program.lock().1.clone()
    }

    fn restart(&self) {
        let (lives, program) = &mut *self.program.lock();
        program.process.freeze_after(0);

        *lives += 1;
        *program = Program::start(&format!("{}.{lives}", self.name), &self.services);
        world::note(&program.name, "boots");
    }
}

/// Starts a few machines with these services.
pub(crate) fn start(role: &str, services: &[Service]) {
    if services.is_empty() {
        return;
    }
    for number in 1..=world::dice(role).between(1, 3) {
        let name = format!("{role}{number}");
        let program = Mutex::new((1, Program::start(&name, services)));
        let machine =
            Machine { name, services: services.to_vec(), program, is_disturbed: false.into() };
        MACHINES.lock().push(Arc::new(machine));
    }
}

pub(crate) fn kill_all() {
    world::note("world", "all processes die");
    for machine in MACHINES.lock().iter() {
        machine.program().process.freeze_after(0);
    }
}

/// Starts the faults of processes.
pub(crate) fn disturb() {
    // The search for the smallest mix can leave no subject.
    if MACHINES.lock().is_empty() {
        return;
    }
    for fault in FAULTS {
        world::now_and_then(fault, move |mut dice| async move {
            let machine = dice.pick(&MACHINES.lock()).clone();
            if !machine.is_disturbed.swap(true, Ordering::Relaxed) {
                tokio::spawn(async move {
                    strike(&machine, fault, dice).await;
                    machine.is_disturbed.store(false, Ordering::Relaxed);
                });
            }
        });
    }
}

async fn strike(machine: &Machine, fault: Switch, mut dice: Dice) {
    let Program { name, process, workers, is_stopping, .. } = machine.program();
    let length = world::fault_length(&mut dice);
    let note = |event: String| world::note_fault(fault, length, &name, event);
    // A time alone would nearly always find the process idle.
    let awaits = dice.between(0, 30);

    match fault {
        Switch::Deaths => {
            note(format!("dies after {awaits} awaits"));
            process.freeze_after(awaits);
            sleep(length).await;
            machine.restart();
        }
        Switch::Stops => {
            note("gets SIGTERM".to_owned());
            is_stopping.store(true, Ordering::Relaxed);
            workers.lock().iter().for_each(Worker::stop);
            sleep(length).await;
            machine.restart();
        }
        Switch::Freezes => {
            note(format!("freezes after {awaits} awaits, for {length:?}"));
            process.freeze_after(awaits);
            sleep(length).await;
            process.thaw();
        }
        Switch::CutOffs => {
            note(format!("is cut off for {length:?}"));
            network::cut_off(&name, length).await;
        }
        _ => {
            let most_ms = CLOCK_ERROR_MAX.as_millis() as u32;
            let error_ms = i64::from(dice.between(0, 2 * most_ms)) - i64::from(most_ms);
            note(format!("has a clock that is {error_ms} ms ahead, for {length:?}"));
            process.set_clock_error(error_ms);
            sleep(length).await;
            process.set_clock_error(0);
        }
    }
}
