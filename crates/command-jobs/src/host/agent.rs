//! Runs the tasks that a submitter sends over a link. No command outlives the link.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

use althing_share::share::stream::Receiver;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::delivery::FileDelivery;
use super::workspace::{Workspace, Workspaces};
use super::{CommandContext, Executor, Host, feed};
use crate::link::wire::{self, CHUNK_BYTES, WireReader, WireWriter};
use crate::link::{Link, Stream};
use crate::protocol::{
    AttemptError, AttemptResult, Event, HostCapacity, JobPlan, Notice, Request, RunOrder, VERSION,
};
use crate::recording::OutputRecording;
use crate::scratch;
use crate::sent::LocalCopy;

/// The interval at which the output of a running command travels.
const OUTPUT_INTERVAL: Duration = Duration::from_millis(100);
/// How long the submitter has to close the link, once this side has nothing more to say.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(6);
/// A disk counts as dead after this many times the silence that ends a link.
const DISK_TIMEOUT_FACTOR: u32 = 3;

/// Who decides how many tasks run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotOwner {
    OfSubmitter,
    /// Other jobs share them.
    OfHost,
}

/// Works until the link ends. Returns the reason if this machine cannot run the job.
pub(crate) async fn serve(host: &Arc<Host>, link: Link, slots: SlotOwner) -> Option<String> {
    let mut control = link.accept_stream().await.ok()?;

    let agent = tokio::select! {
        biased;
        _ = link.ended() => return None,
        () = host.settings.worker.stopping() => return None,
        agent = Agent::start(host, &link, &mut control, slots) => agent,
    };

    let agent = match agent {
        Ok(agent) => Arc::new(agent),
        Err(reason) => {
            wire::send(&mut control, Notice::Unfit(reason.clone())).await.ok()?;
            let _ = timeout(CLOSE_TIMEOUT, link.ended()).await;
            return Some(reason);
        }
    };

    let running = TaskTracker::new();
    tokio::select! {
        _ = agent.accept_requests(&link, &running) => {}
        _ = agent.report_host_state(&mut control, link.silence_limit()) => {}
    }

    link.close();
    agent.stop.cancel();
    running.close();
    // A command that hangs on a dead disk must not keep this process alive.
    let _ = timeout(CLOSE_TIMEOUT, running.wait()).await;
    agent.refusal.lock().take()
}

struct Agent {
    host: Arc<Host>,
    slots: SlotOwner,
    executor: Executor,
    workspaces: Option<Arc<Workspaces>>,
    /// Ends all commands.
    stop: CancellationToken,
    /// Ends one command, by its number.
    stops: Mutex<BTreeMap<u64, CancellationToken>>,
    refusal: Mutex<Option<String>>,
    _copy: Option<LocalCopy>,
}

impl Agent {
    async fn start(
        host: &Arc<Host>,
        link: &Link,
        control: &mut Stream,
        slots: SlotOwner,
    ) -> Result<Self, String> {
        let broken = |error: io::Error| error.to_string();
        match wire::receive(control).await.map_err(broken)? {
            Request::Start { version, silence } if version == VERSION => {
                link.set_silence_limit(silence)
            }
            _ => return Err(format!("it runs {VERSION}, and the submitter another version")),
        }
        let plan: JobPlan = wire::receive(control).await.map_err(broken)?;
        scratch::probe_disk(&plan.parameters.scratch_folder()).await;

        let mut receiver = None;
        if plan.description.has_shared_files() {
            let mut stream = link.accept_stream().await.map_err(broken)?;
            wire::receive::<Request>(&mut stream).await.map_err(broken)?;
            receiver = Some(Receiver::new(stream));
        }
        let mut copy = None;
        if let Some(receiver) = receiver.as_mut().filter(|_| !plan.description.sent.is_empty()) {
            let got = LocalCopy::fetch_over_stream(
                receiver,
                &host.settings.files,
                &plan.description.sent,
            );
            copy = Some(got.await.map_err(|error| error.message().to_owned())?);
        }

        let changes = copy.as_ref().map(|copy| copy.changes.clone());
        let sent = changes.as_ref().map(|changes| changes.folder.clone());
        let executor = Executor::new(host, plan, changes, false).await?;

        let workspaces = match &executor.plan.description.files {
            Some(files) => {
                let from = receiver.as_mut().map(|receiver| (control, receiver));
                Some(Arc::new(Workspaces::new(&executor.plan, &files.common, sent, from).await?))
            }
            None => None,
        };

        Ok(Self {
            host: host.clone(),
            slots,
            executor,
            workspaces,
            stop: CancellationToken::new(),
            stops: Mutex::default(),
            refusal: Mutex::default(),
            _copy: copy,
        })
    }

    /// Tells the submitter when tasks may come, and when no longer.
    async fn report_host_state(&self, control: &mut Stream, silence: Duration) -> io::Result<()> {
        let settings = &self.host.settings;
        let slots = (self.slots == SlotOwner::OfHost).then_some(settings.slots);
        let capacity = HostCapacity { slots, ..self.executor.offered_capacity() };
        wire::send(control, Notice::Ready(capacity)).await?;

        let folder = self.executor.plan.parameters.scratch_folder();
        let disk_timeout = silence.saturating_mul(DISK_TIMEOUT_FACTOR);
        let notice = tokio::select! {
            () = settings.worker.slots().draining() => Notice::Leaving,
            () = scratch::wait_until_disk_hangs(&folder, disk_timeout) => {
                Notice::Stuck(format!("its disk at {folder:?} does not answer"))
            }
        };
        wire::send(control, notice).await?;

        settings.worker.out_of_grace().await;
        self.stop.cancel();
        tokio::time::sleep(CLOSE_TIMEOUT).await;
        Ok(())
    }

    /// Reads the requests in their order, so that no `Stop` overtakes its `Run`.
    async fn accept_requests(
        self: &Arc<Self>,
        link: &Link,
        running: &TaskTracker,
    ) -> io::Result<Infallible> {
        loop {
            let mut stream = link.accept_stream().await?;
            match wire::receive(&mut stream).await {
                Ok(Request::Run(number, order)) => {
                    let stop = self.stop.child_token();
                    self.stops.lock().insert(number, stop.clone());
                    let answering = self.clone().answer_run_request(stream, number, order, stop);
                    running.spawn(althing_spawn::boxed(answering));
                }
                Ok(Request::Stop(number)) => {
                    self.stops.lock().get(&number).into_iter().for_each(CancellationToken::cancel);
                }
                // The submitter has given up on this request.
                _ => {}
            }
        }
    }

    async fn answer_run_request(
        self: Arc<Self>,
        stream: Stream,
        number: u64,
        order: RunOrder,
        stop: CancellationToken,
    ) {
        let (mut from, mut to) = tokio::io::split(stream);
        let name = format!("task-{}.{number}", order.index + 1);
        let workspace =
            self.workspaces.as_ref().map(|workspaces| workspaces.workspace_named(&name));

        let verdict = self.run_task(&order, workspace.as_ref(), (&mut from, &mut to), &stop).await;
        self.stops.lock().remove(&number);

        if let Some((workspaces, workspace)) = self.workspaces.as_ref().zip(workspace) {
            workspaces.remove_unless_kept(workspace, verdict.is_ok()).await;
        }
        if let Err(AttemptError::OfMachine(reason)) = &verdict {
            self.refusal.lock().get_or_insert_with(|| reason.clone());
        }

        if wire::send(&mut to, Event::Ended(Box::new(verdict))).await.is_ok() {
            // The submitter closes the stream when it has the verdict.
            let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
        }
    }

    async fn run_task(
        &self,
        order: &RunOrder,
        workspace: Option<&Workspace>,
        (from, to): (&mut impl WireReader, &mut impl WireWriter),
        stop: &CancellationToken,
    ) -> AttemptResult {
        let plan = &self.executor.plan;
        let slots = (self.slots == SlotOwner::OfHost).then(|| self.host.settings.worker.slots());
        let admitted = self.executor.admission.admit(order, slots, stop.cancelled()).await?;
        wire::send(to, Event::Admitted).await?;

        let mut filled = None;
        if let Some((workspaces, workspace)) = self.workspaces.as_ref().zip(workspace) {
            let fill =
                stop.run_until_cancelled(workspaces.receive_task_files(workspace, order, from));
            let before = fill.await.ok_or(AttemptError::Stopped)??;
            filled = Some((
                FileDelivery { workspaces, workspace, order, policy: &plan.parameters.rest },
                before,
            ));
        }

        let folder = workspace.map(Workspace::folder);
        let recording = OutputRecording::new(plan.limits, plan.parameters.scratch_folder());
        let ended = CancellationToken::new();

        let command = async {
            let _ending = ended.drop_guard_ref();
            let placement = CommandContext {
                admitted: &admitted,
                folder: folder.as_deref(),
                feed: plan.description.reads_blocks.then(|| feed::receive(from)),
                recording: &recording,
            };
            self.executor.run(order, placement, stop.cancelled()).await
        };

        let (verdict, forwarded) = tokio::join!(command, forward_output(&recording, to, &ended));
        let mut ran = forwarded.and(verdict)?;

        if let Some((delivery, before)) = filled {
            delivery.workspaces.require_common_unchanged().await?;
            delivery.deliver(before, &mut ran, to).await?;
        }
        Ok(ran)
    }
}

/// Sends the output of a command as it grows, and the rest when it has `ended`.
async fn forward_output(
    recording: &OutputRecording,
    to: &mut impl WireWriter,
    ended: &CancellationToken,
) -> Result<(), AttemptError> {
    let mut readers = recording.spools().map(|spool| spool.read_from(0));
    loop {
        let has_ended = timeout(OUTPUT_INTERVAL, ended.cancelled()).await.is_ok();
        for (stream, reader) in readers.iter_mut().enumerate() {
            loop {
                let mut chunk = Vec::new();
                match reader.take(CHUNK_BYTES as u64).read_to_end(&mut chunk) {
                    Ok(0) => break,
                    Ok(_) => wire::send_with_payload(to, Event::Output(stream), &chunk).await?,
                    Err(error) => {
                        return Err(AttemptError::OfMachine(format!(
                            "cannot read an output: {error}"
                        )));
                    }
                }
            }
        }
        if has_ended {
            return Ok(());
        }
    }
}
