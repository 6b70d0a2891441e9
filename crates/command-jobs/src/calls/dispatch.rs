//! Takes one call from the claim of its task to its answer, wherever it runs.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing::Error;
use althing::jobs::{Failed, Task};
use futures_util::FutureExt as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::processes::Processes;
use super::protocol::{Outcome, Parcel, Ran, Verdict};
use super::{CallJob, Calls, Remote, Ticket};
use crate::protocol::Setback;
use crate::worker::Member;

/// How long a call that waits for another machine keeps its slot, and then stays away.
const DECLINED_DELAY: Duration = Duration::from_millis(250);

type Output = Option<Parcel>;

/// Where calls run.
pub(crate) enum Site {
    Here(Arc<Processes>),
    Linked(Arc<Remote>),
}

/// Passes the calls of the job `id` to `site`, until the run stops or the slots drain.
pub(crate) async fn dispatch(
    calls: &Arc<Calls>,
    member: &Arc<Member>,
    id: u32,
    site: Site,
) -> Result<(), Error> {
    let job: CallJob = member.althing.jobs(&calls.settings.name);
    let dispatcher =
        Arc::new(Dispatcher { calls: calls.clone(), member: member.clone(), id, site });
    let worker = job.worker().only(id).on(member.worker.clone());
    let stop = calls.stop.clone().cancelled_owned();
    // On the thread of the tasks, the end of one starts the next without a wake-up.
    let work =
        althing_spawn::task(worker.run_until(stop, move |task| dispatcher.clone().run(task)));
    work.await.expect("the worker does not panic")
}

struct Dispatcher {
    calls: Arc<Calls>,
    member: Arc<Member>,
    id: u32,
    site: Site,
}

impl Dispatcher {
    async fn run(self: Arc<Self>, task: Task<Ticket>) -> Result<Output, Failed<Output>> {
        let Calls { table, settings, .. } = &*self.calls;
        let Ticket { run, number, .. } = task.input;
        if run != Some(settings.run) {
            return Err(Failed::postpone(settings.lease, "it is a call of another submitter"));
        }
        let start = |call, unwanted| {
            let execution = althing_spawn::task(self.clone().execute(number, call, unwanted));
            execution.map(|it| it.unwrap_or(Err(Setback::Stopped))).boxed().shared()
        };
        let Some(execution) = table.execute(number, start) else { return Ok(None) };
        match execution.await {
            Ok(Ran::Ended(Outcome { failure: Some(reason), .. })) => Err(reason.into()),
            Ok(Ran::Ended(outcome)) => Ok(settings.kept.is_some().then_some(outcome.parcel)),
            Ok(Ran::Crashed(why)) => {
                let reason = format!("its process on {} has died: {why}", self.member.name);
                (settings.warn)(&format!("call {} of `{}`: {reason}", number + 1, settings.name));
                Err(Failed::crash(reason))
            }
            Err(Setback::OfMachine(reason)) => Err(Failed::hand_back(reason)),
            Err(Setback::OfTask(why) | Setback::NoRoom(why) | Setback::OfSubmitter(why)) => {
                Err(why.into())
            }
            Err(Setback::Busy) => {
                sleep(DECLINED_DELAY).await;
                Err(Failed::postpone(DECLINED_DELAY, "this machine cannot start it"))
            }
            Err(Setback::Stopped | Setback::Lost) => Err(Failed::release()),
        }
    }

    async fn execute(
        self: Arc<Self>,
        number: u64,
        call: Parcel,
        unwanted: CancellationToken,
    ) -> Verdict {
        let Calls { table, settings, stop, .. } = &*self.calls;
        let _listed = self.member.tasks.add(self.id, number + 1);
        let call = unwanted.run_until_cancelled(self.call(number, call));
        let verdict = stop.run_until_cancelled(call).await.flatten();
        let outcome = match &verdict {
            Some(Ok(Ran::Ended(outcome))) => Some(outcome.clone()),
            _ => None,
        };
        let is_due = outcome.is_some() && settings.kept.is_none();
        let failure = table.finish(number, outcome);
        if is_due || failure.is_some() {
            table.answer(number, failure).await;
        }
        verdict.unwrap_or(Err(Setback::Stopped))
    }

    async fn call(&self, number: u64, call: Parcel) -> Verdict {
        let Calls { table, settings, seats, .. } = &*self.calls;
        let ran = match &self.site {
            Site::Here(processes) => processes.run(&call).await?,
            Site::Linked(remote) => Box::pin(remote.run(call)).await?,
        };
        let Ran::Ended(Outcome { parcel, is_lacking, .. }) = &ran else { return Ok(ran) };
        if *is_lacking && !seats.expected().is_subset(&table.add_lacking(number, &self.member.name))
        {
            return Err(Setback::Busy);
        }
        if let Some(kept) = settings.kept.clone().filter(|_| !parcel.files.is_empty()) {
            let folder = self.calls.folder().to_owned();
            let files = parcel.files.clone();
            althing_process::blocking(move || {
                keep(&files, &folder, &kept).map_err(|error| {
                    Setback::OfSubmitter(format!("cannot keep its result in {kept:?}: {error}"))
                })
            })
            .await?;
        }
        Ok(ran)
    }
}

/// A file whose name a crash loses only makes its call run again, so the folder needs no sync.
fn keep(files: &[String], folder: &Path, kept: &Path) -> io::Result<()> {
    crate::scratch::create_own_folder(kept)?;
    for name in files {
        let from = folder.join(name);
        let to = kept.join(name);
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
        File::open(to)?.sync_all()?;
    }
    Ok(())
}
