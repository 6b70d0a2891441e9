//! The submitter's end of the link to a host.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt as _;
use scopeguard::ScopeGuard;

use super::{HostContact, Submitter, with_background};
use crate::host::{BlockStream, feed};
use crate::link::Link;
use crate::link::tree::{self, Durability};
use crate::link::wire::{self, WireReader, WireWriter};
use crate::origin::{Attempt, FileVersions, Origin};
use crate::protocol::{
    AttemptError, AttemptResult, Event, HostCapacity, JobPlan, Request, RunOrder, VERSION,
};
use crate::recording::{OutputRecording, RecordingError};
use crate::stored::{RestPolicy, Text};

pub(crate) struct RemoteHost {
    pub(crate) contact: HostContact,
    pub(super) plan: JobPlan,
    origin: Arc<Origin>,
    next_number: AtomicU64,
}

impl RemoteHost {
    /// Prepares the host.
    pub(crate) async fn start(
        link: Link,
        plan: JobPlan,
        submitter: &Submitter,
        has_crashed: impl Future<Output = bool> + Send + 'static,
    ) -> Result<(Arc<Self>, HostCapacity), AttemptError> {
        let bases = submitter.origin.base_files(&plan).await.map_err(|reason| {
            submitter.origin.fail(&reason);
            AttemptError::Stopped
        })?;

        let (mut from, mut to) = tokio::io::split(link.open_stream().await?);
        let prepare_machine = async {
            wire::send(
                &mut to,
                Request::Start { version: VERSION.to_owned(), silence: submitter.lease },
            )
            .await?;
            wire::send(&mut to, &plan).await?;
            if !plan.description.has_shared_files() {
                return Ok(());
            }

            let mut stream = link.open_stream().await?;
            wire::send(&mut stream, Request::Sent).await?;
            let announce = async {
                for base in bases {
                    base.announce(&mut to).await?;
                }
                Ok(())
            };
            let senders = submitter.senders.with_base_files(bases);
            tokio::try_join!(announce, senders.serve(stream)).map(drop)
        };

        // The host notices any fault in this exchange, and reports it.
        let ready =
            with_background(HostContact::wait_until_ready(&mut from), prepare_machine).await?;
        link.set_silence_limit(submitter.lease);

        let remote = Self {
            contact: HostContact::new(link, from.unsplit(to), has_crashed),
            plan,
            origin: submitter.origin.clone(),
            next_number: AtomicU64::new(0),
        };
        Ok((Arc::new(remote), ready))
    }

    /// Like [`Executor::run`](crate::host::Executor::run). Cancelling ends the command too.
    pub(super) async fn run(
        self: &Arc<Self>,
        order: &RunOrder,
        feed: Option<BlockStream<'_>>,
        recording: &OutputRecording,
        stop: impl Future<Output = ()>,
    ) -> AttemptResult {
        let _listed = self.contact.tasks.occupy_slot(self.plan.id, order.index + 1);

        let transferred = versions_of_transfers(order).await;
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);

        let (mut from, mut to) = tokio::io::split(self.contact.link.open_stream().await?);
        let running = scopeguard::guard((), |()| self.request_stop(number));
        wire::send(&mut to, Request::Run(number, order.clone())).await?;

        let exchange = async {
            if let Event::Ended(verdict) = wire::receive(&mut from).await? {
                return *verdict;
            }
            tokio::select! {
                verdict = self.receive_results(order, recording, &mut from) => verdict,
                Err(setback) = self.upload(order, feed, &mut to) => Err(setback),
            }
        };

        let mut ran = with_background(exchange, stop.map(|()| self.request_stop(number))).await?;
        ScopeGuard::into_inner(running);

        if let Some(versions) = transferred.filter(|_| ran.failure.is_none()) {
            let paths = order.paths_to_return(&ran.output.matches);
            let stamp = self.origin.returns.stamp_of_transfers(
                versions,
                self.attempt_id(order),
                &paths,
                &ran.output.new_paths,
            );
            match stamp.await {
                Ok(stamp) => ran.output.transfers_stamp = Some(stamp),
                Err(path) => {
                    ran.output.new_paths.clear();
                    ran.failure = Some(format!("{path:?} was changed here while its task ran"));
                }
            }
        }

        Ok(ran)
    }

    const fn attempt_id(&self, order: &RunOrder) -> Attempt {
        Attempt { job: self.plan.id, index: order.index, token: order.token }
    }

    fn request_stop(self: &Arc<Self>, number: u64) {
        let remote = self.clone();
        // If the link has broken, the host ends all commands by itself.
        althing_spawn::task(async move {
            wire::send(&mut remote.contact.link.open_stream().await?, Request::Stop(number)).await
        });
    }

    async fn upload(
        &self,
        order: &RunOrder,
        feed: Option<BlockStream<'_>>,
        to: &mut impl WireWriter,
    ) -> Result<(), AttemptError> {
        let description = &self.plan.description;
        if description.files.is_some()
            && tree::send(to, description.folder.as_path(), &order.transfers).await.is_err()
        {
            // The host's verdict names the file.
            return Ok(());
        }
        let Some(block) = feed else { return Ok(()) };
        feed::send(block, to).await
    }

    async fn receive_results(
        &self,
        order: &RunOrder,
        recording: &OutputRecording,
        from: &mut impl WireReader,
    ) -> AttemptResult {
        let mut staged = None;
        let mut matches = Vec::new();

        let mut ran = loop {
            match wire::receive_with_payload(from).await? {
                (Event::Output(stream), bytes) => {
                    recording.add_remote_output(stream, &bytes).map_err(|fault| match fault {
                        RecordingError::OfTask(reason) => AttemptError::OfTask(reason),
                        RecordingError::OfMachine(reason) => AttemptError::OfSubmitter(reason),
                    })?
                }
                (Event::Files(found), _) => {
                    // A host must not choose where this machine writes.
                    let is_asked = |found_path: &Text| {
                        order.patterns.iter().any(|pattern| pattern.matches(found_path.as_path()))
                    };
                    if !found.iter().all(is_asked) {
                        return Err(AttemptError::Lost);
                    }
                    let paths = order.paths_to_return(&found);
                    staged = self.origin.returns.stage(self.attempt_id(order), paths, from).await?;
                    matches = found;
                }
                (Event::Rest, _) => self.receive_unreturned(order, from).await?,
                (Event::Ended(verdict), _) => break (*verdict)?,
                (Event::Admitted, _) => return Err(AttemptError::Lost),
            }
        };

        ran.output.matches = matches;
        if ran.failure.is_none() && order.has_returns() {
            ran.output.new_paths = staged.ok_or(AttemptError::Lost)?.keep();
        }
        Ok(ran)
    }

    async fn receive_unreturned(
        &self,
        order: &RunOrder,
        from: &mut impl WireReader,
    ) -> Result<(), AttemptError> {
        let RestPolicy::Return(folder) = &self.plan.parameters.rest else {
            return Err(AttemptError::Lost);
        };

        let first = folder.as_path().join((order.index + 1).to_string());
        // An earlier attempt or job can have left its files under this number.
        let further = (2..).map(|count: u32| first.with_extension(count.to_string()));
        let mut places = std::iter::once(first.clone()).chain(further);
        let place = places.find(|path| path.symlink_metadata().is_err()).unwrap_or_default();

        match tree::receive(from, std::slice::from_ref(&place), Durability::Synced).await {
            // The host keeps what it cannot send.
            Ok(()) | Err(tree::TransferError::Unreadable(_)) => Ok(()),
            Err(tree::TransferError::Link) => Err(AttemptError::Lost),
            Err(tree::TransferError::Unwritable(_, error)) => {
                Err(AttemptError::OfSubmitter(format!("cannot write to {place:?}: {error}")))
            }
        }
    }
}

async fn versions_of_transfers(order: &RunOrder) -> Option<FileVersions> {
    let transfers = Some(order.transfers.clone()).filter(|transfers| !transfers.is_empty())?;
    Some(althing_process::blocking(move || FileVersions::read(&transfers)).await)
}
