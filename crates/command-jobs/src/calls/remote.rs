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
use super::protocol::{AttemptResult, Completion, Payload, Request, paths, remove, roots};
use crate::link::tree::{self, Durability, Fault};
use crate::link::{Link, wire};
use crate::protocol::{AttemptError, Ready};
use crate::worker::{Contact, beside};

/// The interval at which a host learns which files it needs no longer.
const FORGET_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Remote {
    pub(crate) contact: Contact,
    folder: PathBuf,
    /// The files that the host has, or is receiving.
    sent: Mutex<BTreeMap<String, Arc<OnceCell<()>>>>,
}

impl Remote {
    pub(crate) async fn start(
        link: Link,
        calls: &Calls,
        slots: Option<u32>,
        has_crashed: impl Future<Output = bool> + Send + 'static,
    ) -> Result<(Arc<Self>, Ready), AttemptError> {
        let version = calls.settings.interpreter.version.clone();
        let silence = calls.settings.lease;

        let mut control = link.open().await?;
        wire::send(&mut control, Request::Start { version, silence, slots }).await?;
        let ready = Contact::readiness(&mut control).await?;
        link.set_silence(silence);

        let contact = Contact::new(link, control, has_crashed);
        let folder = calls.folder().to_owned();
        Ok((Arc::new(Self { contact, folder, sent: Mutex::default() }), ready))
    }

    /// Has the host delete the files that are deleted here.
    pub(crate) async fn forget_deleted(&self) -> Infallible {
        loop {
            tokio::time::sleep(FORGET_INTERVAL).await;
            let is_deleted = |name: &String, _: &mut _| !self.folder.join(name).exists();
            let names =
                Vec::from_iter(self.sent.lock().extract_if(.., is_deleted).map(|entry| entry.0));
            if !names.is_empty()
                && let Ok(mut stream) = self.contact.link.open().await
                && wire::send(&mut stream, Request::Forget(names)).await.is_ok()
            {
                // Closing the stream first could discard the request.
                let _ = wire::receive::<()>(&mut stream).await;
            }
        }
    }

    /// Cancelling ends the call.
    pub(super) async fn run(&self, call: Payload) -> AttemptResult {
        match self.exchange(call).await {
            Err(AttemptError::Lost) if self.contact.has_crashed().await => {
                Ok(Completion::Crashed("its worker is gone".to_owned()))
            }
            verdict => verdict,
        }
    }

    async fn exchange(&self, call: Payload) -> AttemptResult {
        for name in &call.files {
            let is_sent = self.sent.lock().entry(name.clone()).or_default().clone();
            is_sent.get_or_try_init(|| self.store(name)).await?;
        }

        let mut stream = self.contact.link.open().await?;
        wire::send(&mut stream, Request::Run(call)).await?;
        let ran = wire::receive::<AttemptResult>(&mut stream).await??;

        if let Completion::Ended(outcome) = &ran
            && !outcome.parcel.files.is_empty()
        {
            let paths = paths(&self.folder, &outcome.parcel.files)?;
            let paths = scopeguard::guard(paths, |paths| remove(&paths));
            let received = tree::receive(&mut stream, &paths, Durability::Temporary).await;
            received.map_err(|fault| match fault {
                Fault::Link => AttemptError::Lost,
                Fault::Unreadable(why) => AttemptError::OfMachine(format!("cannot read {why}")),
                Fault::Unwritable(_, error) => AttemptError::OfSubmitter(format!(
                    "cannot write its result to {:?}: {error} (set TMPDIR to a folder with room)",
                    self.folder
                )),
            })?;
            ScopeGuard::into_inner(paths);
        }
        Ok(ran)
    }

    async fn store(&self, name: &str) -> Result<(), AttemptError> {
        let (mut from, mut to) = tokio::io::split(self.contact.link.open().await?);
        wire::send(&mut to, Request::Store(name.to_owned())).await?;
        let roots = roots(&[name.to_owned()]);
        // The host notices any fault of the sending, and names it.
        beside(wire::receive(&mut from), tree::send(&mut to, &self.folder, &roots)).await?
    }
}
