//! Takes one call from the claim of its task to its answer, wherever it runs.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::Error;
use althing_work::jobs::{Failed, Task};
use futures_util::FutureExt as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::processes::ProcessPool;
use super::protocol::{AttemptResult, Completion, Outcome, Payload};
use super::{CallJob, Calls, RemoteHost, Ticket};
use crate::protocol::AttemptError;
use crate::worker::MachineWorker;

/// A call that must go to another machine keeps its slot for this time, and is then delayed by it.
const DECLINED_CALL_DELAY: Duration = Duration::from_millis(250);

type Output = Option<Payload>;

/// Where calls run.
pub(crate) enum CallSite {
    Here(Arc<ProcessPool>),
    Linked(Arc<RemoteHost>),
}

/// Passes the calls of the job `id` to `site`, until the run stops or the slots drain.
pub(crate) async fn dispatch(
    calls: &Arc<Calls>,
    member: &Arc<MachineWorker>,
    id: u32,
    site: CallSite,
) -> Result<(), Error> {
    let job = CallJob::new(&member.client, &calls.settings.name);
    let dispatcher =
        Arc::new(Dispatcher { calls: calls.clone(), member: member.clone(), id, site });

    let worker = job.worker().only(id).on(member.worker.clone());
    let stop = calls.stop.clone().cancelled_owned();
    // The worker runs as a Tokio task, on the threads of its calls. The end of one call then starts
    // the next without waking another thread.
    let work = althing_spawn::task(
        worker.run_until(stop, move |task| dispatcher.clone().handle_task(task)),
    );
    work.await.expect("the worker does not panic")
}

struct Dispatcher {
    calls: Arc<Calls>,
    member: Arc<MachineWorker>,
    id: u32,
    site: CallSite,
}

impl Dispatcher {
    async fn handle_task(self: Arc<Self>, task: Task<Ticket>) -> Result<Output, Failed<Output>> {
        let Calls { table, settings, .. } = &*self.calls;
        let Ticket { run, number, .. } = task.input;
        if run != Some(settings.run) {
            return Err(Failed::postpone(settings.lease, "it is a call of another submitter"));
        }

        let start = |call, unwanted| {
            let execution = althing_spawn::task(self.clone().execute(number, call, unwanted));
            execution.map(|joined| joined.unwrap_or(Err(AttemptError::Stopped))).boxed().shared()
        };
        let Some(execution) = table.get_or_start_execution(number, start) else { return Ok(None) };

        match execution.await {
            Ok(Completion::Ended(Outcome { failure: Some(reason), .. })) => Err(reason.into()),
            Ok(Completion::Ended(outcome)) => Ok(settings.kept.is_some().then_some(outcome.parcel)),
            Ok(Completion::Crashed(why)) => {
                let reason = format!("its process on {} has died: {why}", self.member.name);
                (settings.warn)(&format!("call {} of `{}`: {reason}", number + 1, settings.name));
                Err(Failed::crash(reason))
            }
            Err(AttemptError::OfMachine(reason)) => Err(Failed::hand_back(reason)),
            Err(
                AttemptError::OfTask(why)
                | AttemptError::NoRoom(why)
                | AttemptError::OfSubmitter(why),
            ) => Err(why.into()),
            Err(AttemptError::Busy) => {
                sleep(DECLINED_CALL_DELAY).await;
                Err(Failed::postpone(DECLINED_CALL_DELAY, "this machine cannot start it"))
            }
            Err(AttemptError::Stopped | AttemptError::Lost) => Err(Failed::release()),
        }
    }

    async fn execute(
        self: Arc<Self>,
        number: u64,
        call: Payload,
        unwanted: CancellationToken,
    ) -> AttemptResult {
        let Calls { table, settings, stop, .. } = &*self.calls;
        let _listed = self.member.tasks.occupy_slot(self.id, number + 1);
        let call = unwanted.run_until_cancelled(self.run_at_site(number, call));
        let verdict = stop.run_until_cancelled(call).await.flatten();

        let outcome = match &verdict {
            Some(Ok(Completion::Ended(outcome))) => Some(outcome.clone()),
            _ => None,
        };
        let is_due = outcome.is_some() && settings.kept.is_none();
        let failure = table.end_execution(number, outcome);
        if is_due || failure.is_some() {
            table.deliver_outcome(number, failure).await;
        }

        verdict.unwrap_or(Err(AttemptError::Stopped))
    }

    async fn run_at_site(&self, number: u64, call: Payload) -> AttemptResult {
        let Calls { table, settings, machine_states, .. } = &*self.calls;
        let ran = match &self.site {
            CallSite::Here(processes) => processes.run(&call).await?,
            CallSite::Linked(remote) => Box::pin(remote.run(call)).await?,
        };

        let Completion::Ended(Outcome { parcel, is_lacking, .. }) = &ran else { return Ok(ran) };
        if *is_lacking
            && !machine_states
                .available_soon()
                .is_subset(&table.add_unfit_machine(number, &self.member.name))
        {
            return Err(AttemptError::Busy);
        }

        if let Some(kept) = settings.kept.clone().filter(|_| !parcel.files.is_empty()) {
            let folder = self.calls.folder().to_owned();
            let files = parcel.files.clone();
            althing_process::blocking(move || {
                persist_result_files(&files, &folder, &kept).map_err(|error| {
                    AttemptError::OfSubmitter(format!(
                        "cannot keep its result in {kept:?}: {error}"
                    ))
                })
            })
            .await?;
        }
        Ok(ran)
    }
}

/// Links or copies the `files` of a result into the folder `kept`. If a crash loses a name there,
/// only its call runs again, so the folder needs no sync.
fn persist_result_files(files: &[String], folder: &Path, kept: &Path) -> io::Result<()> {
    crate::scratch::create_own_folder(kept)?;
    for name in files {
        let from = folder.join(name);
        let to = kept.join(name);
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
        File::open(to)?.sync_all()?;
    }
    Ok(())
}
