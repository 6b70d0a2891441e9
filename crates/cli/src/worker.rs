//! Connects the library's worker to the signals of this process, and to the commands that it runs.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use althing::work::{self, Ending, Interrupt, Worker};
use althing_process::signals::exit_code;
use althing_process::{Capture, Runner, Stops};
use clap::Args;
use tokio::process::Command;

use crate::failure::{Failure, Kind};
use crate::monitoring::MetricsArguments;
use crate::outcome::Outcome;
use crate::output::{Format, note};
use crate::{duration, reason};

/// The exit code by which a handler rejects a message: `EX_DATAERR` of `sysexits.h`.
const REJECT_CODE: i32 = 65;

/// The options of a worker whose stop waits for its commands.
#[derive(Args, Debug)]
pub(crate) struct WorkerArguments {
    /// After a signal, wait this long for running commands, and then end them [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    grace: Option<Duration>,
    #[command(flatten)]
    pub(crate) metrics: MetricsArguments,
}

impl WorkerArguments {
    pub(crate) fn start(&self, slots: u32) -> Result<CommandWorker, Failure> {
        CommandWorker::new(Worker::new(slots).grace(self.grace.unwrap_or(Duration::MAX)))
    }
}

/// A worker whose attempts are commands.
#[derive(Clone, Debug)]
pub(crate) struct CommandWorker {
    pub(crate) worker: Worker,
    pub(crate) runner: Arc<Runner>,
    pub(crate) stops: Stops,
}

impl CommandWorker {
    /// From here on, signals no longer end the process.
    pub(crate) fn new(worker: Worker) -> Result<Self, Failure> {
        let stops = Stops::listen()?;
        if let Some(monitor) = crate::monitoring::current() {
            let slots = worker.slots().clone();
            althing_spawn::task(async move {
                slots.draining().await;
                monitor.set_stopping();
            });
        }
        let runner = Runner::new(stops.clone())
            .map_err(|error| Failure::new(Kind::Other, "cannot start a process").cause(error))?;
        Ok(Self { worker: worker.cleanup(Runner::CLEANUP), runner: Arc::new(runner), stops })
    }

    /// Awaits `work`. The first signal stops the worker, and the second interrupts it.
    pub(crate) async fn until_stopped(
        &self,
        format: Format,
        work: impl Future<Output = Result<(), althing::Error>>,
    ) -> Result<Outcome, Failure> {
        tokio::select! {
            // No attempt starts after a signal.
            biased;
            never = self.follow_signals(format) => match never {},
            result = work => result?,
        }
        Ok(self.stops.signal().map_or(Outcome::Done, |signal| Outcome::Exit(exit_code(signal))))
    }

    /// Runs the command of a message or a tick. The outer error means that it has not started.
    pub(crate) async fn attempt(
        &self,
        mut command: Command,
        input: &[u8],
        interrupt: &Interrupt,
        time_limit: Option<Duration>,
    ) -> io::Result<Result<(), work::Failure>> {
        let captures = [Capture::Inherit, Capture::TailAndEcho(reason::TAIL_BYTES)];
        let end = async { _ = interrupt.wait().await };
        let finished = self.runner.run(&mut command, input, captures, end).await?;
        let exceeded = time_limit.filter(|_| interrupt.ending() == Some(Ending::TimeLimit));
        let reason = || reason::describe(&finished, exceeded);
        Ok(match finished.status {
            _ if finished.was_terminated => Err(work::Failure::retry(reason())),
            status if status.success() => Ok(()),
            status if status.code() == Some(REJECT_CODE) => Err(work::Failure::reject(reason())),
            status if self.runner.is_part_of_stop(status).await => {
                Err(work::Failure::release(reason()))
            }
            _ => Err(work::Failure::retry(reason())),
        })
    }

    async fn follow_signals(&self, format: Format) -> Infallible {
        self.stops.reach(1).await;
        self.worker.stop();
        if self.worker.slots().is_busy() {
            note(format, "waiting for the running commands; interrupt again to kill them");
        }
        self.stops.reach(2).await;
        self.worker.interrupt();
        std::future::pending().await
    }
}
