//! The submitter's end of the link to a host of calls.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use scopeguard::ScopeGuard;
use tokio::sync::OnceCell;

use super::Calls;
use super::protocol::{
    AttemptResult, Completion, Payload, Request, names_as_roots, paths_inside, remove,
};
use crate::link::tree::{self, Durability, TransferError};
use crate::link::{Link, wire};
use crate::protocol::{AttemptError, HostCapacity};
use crate::worker::{HostContact, with_background};

/// The interval at which a host learns which files it needs no longer.
const DELETION_SYNC_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RemoteHost {
    pub(crate) contact: HostContact,
    folder: PathBuf,
    /// The files that the host has, or is receiving.
    sent: Mutex<BTreeMap<String, Arc<OnceCell<()>>>>,
}

impl RemoteHost {
    pub(crate) async fn start(
        link: Link,
        calls: &Calls,
        slots: Option<u32>,
        has_crashed: impl Future<Output = bool> + Send + 'static,
    ) -> Result<(Arc<Self>, HostCapacity), AttemptError> {
        let version = calls.settings.interpreter.version.clone();
        let silence = calls.settings.lease;

        let mut control = link.open_stream().await?;
        wire::send(&mut control, Request::Start { version, silence, slots }).await?;
        let ready = HostContact::wait_until_ready(&mut control).await?;
        link.set_silence_limit(silence);

        let contact = HostContact::new(link, control, has_crashed);
        let folder = calls.folder().to_owned();
        Ok((Arc::new(Self { contact, folder, sent: Mutex::default() }), ready))
    }

    /// Has the host delete the files that are deleted here.
    pub(crate) async fn propagate_deletions(&self) -> Infallible {
        loop {
            tokio::time::sleep(DELETION_SYNC_INTERVAL).await;
            let is_deleted = |name: &String, _: &mut _| !self.folder.join(name).exists();
            let names =
                Vec::from_iter(self.sent.lock().extract_if(.., is_deleted).map(|entry| entry.0));
            if !names.is_empty()
                && let Ok(mut stream) = self.contact.link.open_stream().await
                && wire::send(&mut stream, Request::Forget(names)).await.is_ok()
            {
                // Closing the stream first could discard the request.
                let _ = wire::receive::<()>(&mut stream).await;
            }
        }
    }

    /// Cancelling ends the call.
    pub(super) async fn run(&self, call: Payload) -> AttemptResult {
        match self.send_call_and_wait(call).await {
            Err(AttemptError::Lost) if self.contact.close_and_check_crashed().await => {
                Ok(Completion::Crashed("its worker is gone".to_owned()))
            }
            verdict => verdict,
        }
    }

    async fn send_call_and_wait(&self, call: Payload) -> AttemptResult {
        for name in &call.files {
            let is_sent = self.sent.lock().entry(name.clone()).or_default().clone();
            is_sent.get_or_try_init(|| self.upload_value(name)).await?;
        }

        let mut stream = self.contact.link.open_stream().await?;
        wire::send(&mut stream, Request::Run(call)).await?;
        let ran = wire::receive::<AttemptResult>(&mut stream).await??;

        if let Completion::Ended(outcome) = &ran
            && !outcome.parcel.files.is_empty()
        {
            let paths = paths_inside(&self.folder, &outcome.parcel.files)?;
            let paths = scopeguard::guard(paths, |paths| remove(&paths));
            let received = tree::receive(&mut stream, &paths, Durability::Temporary).await;
            received.map_err(|fault| match fault {
                TransferError::Link => AttemptError::Lost,
                TransferError::Unreadable(why) => {
                    AttemptError::OfMachine(format!("cannot read {why}"))
                }
                TransferError::Unwritable(_, error) => AttemptError::OfSubmitter(format!(
                    "cannot write its result to {:?}: {error} (set TMPDIR to a folder with room)",
                    self.folder
                )),
            })?;
            ScopeGuard::into_inner(paths);
        }
        Ok(ran)
    }

    async fn upload_value(&self, name: &str) -> Result<(), AttemptError> {
        let (mut from, mut to) = tokio::io::split(self.contact.link.open_stream().await?);
        wire::send(&mut to, Request::Store(name.to_owned())).await?;
        let roots = names_as_roots(&[name.to_owned()]);
        // The host notices any fault of the sending, and names it.
        with_background(wire::receive(&mut from), tree::send(&mut to, &self.folder, &roots)).await?
    }
}
