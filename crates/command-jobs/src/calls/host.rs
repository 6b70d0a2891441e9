//! Runs the calls that a submitter sends over a link. No process or file outlives the link.

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use althing_client::Client;
use althing_engine_api::Error;
use althing_macros::compile_once;
use althing_share::share::Side;
use althing_spawn::JoinSetExt as _;
use althing_work::jobs::Job;
use althing_work::work::Slots;
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::processes::ProcessPool;
use super::protocol::{Completion, Payload, Request, names_as_roots, paths_inside, remove};
use super::{Interpreter, POLL_INTERVAL, meeting_name};
use crate::Warn;
use crate::link::tree::{self, Durability, TransferError};
use crate::link::{Link, Mode, Stream, TASKS_MAX, wire};
use crate::protocol::{AttemptError, HostCapacity, Notice};
use crate::scratch::ScratchFolder;
use crate::sent::Address;

/// How long the submitter has to close the link, once this side has nothing more to say.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a worker stays away from a submitter whose calls it cannot run.
const INCOMPATIBLE_SUBMITTER_PAUSE: Duration = Duration::from_secs(30);

pub struct Host {
    /// A drain lets the running calls finish.
    pub slots: Slots,
    /// Hands the running calls back.
    pub stop: CancellationToken,
    interpreter: Interpreter,
    count: u32,
}

impl Host {
    /// `count` is the number of processes, unless a submitter names one.
    pub fn new(interpreter: Interpreter, count: u32) -> Self {
        Self { slots: count.into(), stop: CancellationToken::new(), interpreter, count }
    }

    /// Takes the standard streams, and returns the work for the submitter at their other end.
    pub fn serve_standard_streams(self: Arc<Self>) -> io::Result<impl Future<Output = ()>> {
        let link = Link::over_standard_streams()?;
        // No call may print into the link.
        rustix::stdio::dup2_stdout(io::stderr())?;
        Ok(async move { drop(self.serve(link).await) })
    }

    /// Works for each submitter of the job `name`, until a drain or a stop.
    #[compile_once]
    pub async fn visit(
        &self,
        client: &Client,
        name: &str,
        address: &Address,
        warn: Warn,
    ) -> Result<(), Error> {
        let job = Job::<(), ()>::new(client, name);
        let mut meeting = address.share(client, &meeting_name(name)).meet(Side::Guest);

        let visits = async {
            let mut pause = Duration::ZERO;
            loop {
                let next = async {
                    sleep(pause).await;
                    // This refuses an invalid name.
                    job.status().await?;
                    meeting.next().await
                };

                let connection = tokio::select! {
                    biased;
                    () = self.wait_until_leaving() => return Ok(()),
                    connection = next => connection?,
                };

                pause = POLL_INTERVAL;
                if let Some(reason) = self.serve(Link::new(connection, Mode::Server)).await {
                    warn(&format!("this worker cannot run the calls of `{name}`: {reason}"));
                    pause = INCOMPATIBLE_SUBMITTER_PAUSE;
                }
            }
        };
        job.worker().slots(self.slots.clone()).listed_during(Box::pin(visits)).await
    }

    async fn wait_until_leaving(&self) {
        self.stop.run_until_cancelled(self.slots.draining()).await;
    }

    /// Works until the link ends. Returns the reason if this machine cannot run the calls.
    async fn serve(&self, link: Link) -> Option<String> {
        let mut control = self.stop.run_until_cancelled(link.accept_stream()).await?.ok()?;
        let Ok(Request::Start { version, silence, slots }) = wire::receive(&mut control).await
        else {
            return None;
        };

        link.set_silence_limit(silence);
        let count = slots.unwrap_or(self.count).clamp(1, TASKS_MAX);
        let visit = match self.start_session(&version, count) {
            Ok(visit) => Arc::new(visit),
            Err(reason) => {
                wire::send(&mut control, Notice::Unfit(reason.clone())).await.ok()?;
                let _ = timeout(CLOSE_TIMEOUT, link.ended()).await;
                return Some(reason);
            }
        };

        let mut answers = JoinSet::new();
        let accept = async {
            while let Ok(stream) = link.accept_stream().await {
                while answers.try_join_next().is_some() {}
                answers.spawn_boxed(visit.clone().answer_request(stream));
            }
        };
        tokio::select! {
            () = accept => {}
            _ = self.announce_readiness(&mut control, count) => {}
        }

        answers.shutdown().await;
        visit.processes.close().await;
        visit.refusal.get().cloned()
    }

    fn start_session(&self, version: &str, count: u32) -> Result<SubmitterSession, String> {
        let own = &self.interpreter.version;
        if version != own {
            return Err(format!("it has {own}, and the submitter {version}"));
        }

        let scratch = ScratchFolder::new(&std::env::temp_dir()).map_err(temp_folder_error)?;
        let processes = ProcessPool::new(&self.interpreter, &scratch.path, count);
        Ok(SubmitterSession {
            processes,
            scratch,
            stop: self.stop.clone(),
            refusal: OnceLock::new(),
        })
    }

    /// Tells the submitter when calls may come, and when no longer.
    async fn announce_readiness(&self, control: &mut Stream, count: u32) -> io::Result<()> {
        let name = format!("{}:{}", althing_os::host_name(), std::process::id());
        let ready =
            HostCapacity { name, cores: count, slots: None, tasks_max: count, warning: None };
        wire::send(control, Notice::Ready(ready)).await?;

        self.wait_until_leaving().await;
        wire::send(control, Notice::Leaving).await?;

        self.stop.cancelled().await;
        sleep(CLOSE_TIMEOUT).await;
        Ok(())
    }
}

/// The work for one submitter.
struct SubmitterSession {
    processes: ProcessPool,
    scratch: ScratchFolder,
    stop: CancellationToken,
    refusal: OnceLock<String>,
}

impl SubmitterSession {
    async fn answer_request(self: Arc<Self>, mut stream: Stream) -> Result<(), AttemptError> {
        match wire::receive(&mut stream).await? {
            Request::Store(name) => self.receive_value(name, &mut stream).await?,
            Request::Run(call) => self.run_call(&call, &mut stream).await?,
            Request::Forget(names) => {
                return paths_inside(&self.scratch.path, &names).map(|paths| remove(&paths));
            }
            Request::Start { .. } => return Ok(()),
        }

        // The submitter closes the stream when it has the answer.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        Ok(())
    }

    async fn receive_value(&self, name: String, stream: &mut Stream) -> Result<(), AttemptError> {
        let target = paths_inside(&self.scratch.path, &[name])?.remove(0);
        // The transfer of a cancelled call can still be ending.
        let partial = [target.with_extension(rand::random::<u64>().to_string())];
        let publish = |()| {
            fs::rename(&partial[0], target).map_err(|error| TransferError::Unwritable(0, error))
        };

        let received = tree::receive(stream, &partial, Durability::Temporary).await;
        let stored = received.and_then(publish).inspect_err(|_| remove(&partial)).map_err(
            |fault| match fault {
                TransferError::Link => AttemptError::Lost,
                TransferError::Unreadable(why) => {
                    AttemptError::OfTask(format!("the submitter cannot read {why}"))
                }
                TransferError::Unwritable(_, error) => {
                    AttemptError::OfMachine(temp_folder_error(error))
                }
            },
        );

        self.record_machine_error(&stored);
        Ok(wire::send(stream, stored).await?)
    }

    async fn run_call(&self, call: &Payload, stream: &mut Stream) -> Result<(), AttemptError> {
        let verdict = tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(AttemptError::Stopped),
            _ = stream.read_u8() => return Ok(()),
            verdict = self.processes.run(call) => verdict,
        };

        self.record_machine_error(&verdict);
        wire::send(stream, &verdict).await?;

        if let Ok(Completion::Ended(outcome)) = &verdict
            && let files @ [_, ..] = &outcome.parcel.files[..]
        {
            // The submitter notices any fault.
            let _ = tree::send(stream, &self.scratch.path, &names_as_roots(files)).await;
            remove(&paths_inside(&self.scratch.path, files)?);
        }
        Ok(())
    }

    fn record_machine_error<T>(&self, result: &Result<T, AttemptError>) {
        if let Err(AttemptError::OfMachine(reason)) = result {
            self.refusal.get_or_init(|| reason.clone());
        }
    }
}

fn temp_folder_error(error: io::Error) -> String {
    let folder = std::env::temp_dir();
    format!("cannot write to {folder:?}: {error} (set TMPDIR to a folder with room)")
}
