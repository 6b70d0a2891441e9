//! Sends the submitter the files of a task that has ended, and loses none of the others.

use std::path::Path;
use std::sync::Arc;

use althing_process::blocking;

use super::made::{MadeFiles, WorkspaceSnapshot, escape_parent_components};
use super::workspace::{Workspace, Workspaces};
use crate::link::tree::{self, TransferError};
use crate::link::wire::{self, WireWriter};
use crate::protocol::{AttemptError, Completion, Event, RunOrder};
use crate::scratch;
use crate::stored::{Kept, RestPolicy, Text};

pub(super) struct FileDelivery<'a> {
    pub(super) workspaces: &'a Arc<Workspaces>,
    pub(super) workspace: &'a Workspace,
    pub(super) order: &'a RunOrder,
    pub(super) policy: &'a RestPolicy,
}

impl FileDelivery<'_> {
    /// `before` is what the workspace had when the command started.
    pub(super) async fn deliver(
        &self,
        before: WorkspaceSnapshot,
        ran: &mut Completion,
        to: &mut impl WireWriter,
    ) -> Result<(), AttemptError> {
        let workspace = self.workspace.clone();
        let mut made = blocking(move || before.files_made_since(&workspace)).await;

        if ran.failure.is_none() && self.order.has_returns() {
            match self.send_returns(&made, ran, to).await {
                Ok(returned) => made.exclude(&returned),
                Err(TransferError::Unreadable(why)) => {
                    ran.failure = Some(format!("cannot return {why}"))
                }
                Err(_) => return Err(AttemptError::Lost),
            }
        }

        match self.policy {
            _ if made.files.is_empty() => {}
            RestPolicy::Discard => {}
            RestPolicy::Keep => ran.output.kept = Some(self.keep_unreturned(made).await?),
            RestPolicy::Return(_) => ran.output.kept = self.send_unreturned(made, to).await?,
        }
        Ok(())
    }

    async fn send_returns(
        &self,
        made: &MadeFiles,
        ran: &mut Completion,
        to: &mut impl WireWriter,
    ) -> Result<Vec<Text>, TransferError> {
        let matches =
            made.matching_paths(&self.order.patterns).map_err(TransferError::Unreadable)?;
        let paths = self.order.paths_to_return(&matches);
        wire::send(to, Event::Files(matches)).await?;

        let folder = self.workspace.folder();
        let skips = |link: &Path| {
            let link = link.strip_prefix(&folder).unwrap_or(link);
            ran.output.warning = Some(format!("a link to nothing does not return: {link:?}"));
            true
        };
        tree::send_skipping_broken_links(to, &folder, &paths, skips).await.map(|()| paths)
    }

    /// Returns where the files stay, if one cannot travel.
    async fn send_unreturned(
        &self,
        made: MadeFiles,
        to: &mut impl WireWriter,
    ) -> Result<Option<Kept>, AttemptError> {
        let leftovers = self.workspace.root.with_added_extension("rest");
        let _removing =
            scopeguard::guard(leftovers.clone(), |leftovers| scratch::remove(&leftovers));
        let target = leftovers.clone();
        let (linked, made) = blocking(move || (made.link_into(&target), made)).await;

        if linked.is_ok() {
            wire::send(to, Event::Rest).await?;
            match tree::send(to, &leftovers, &[Text::of_path(".")]).await {
                Ok(()) => return Ok(None),
                Err(TransferError::Unreadable(_)) => {}
                Err(_) => return Err(AttemptError::Lost),
            }
        }
        self.keep_unreturned(made).await.map(Some)
    }

    async fn keep_unreturned(&self, made: MadeFiles) -> Result<Kept, AttemptError> {
        let count = made.files.len();
        let first = made.files[0].clone();
        if !self.workspaces.cleans_up() {
            let folder = Text::of_path(self.workspace.folder());
            return Ok(Kept { folder, count, example: first });
        }

        let workspaces = self.workspaces.clone();
        let name = self.workspace.root.file_name().unwrap_or_default().to_owned();
        let set_aside = move || {
            let folder = workspaces.ensure_persistent_folder()?.join(name);
            made.link_into(&folder).map(|()| folder)
        };
        let folder = blocking(set_aside).await.map_err(|error| {
            AttemptError::OfTask(format!(
                "cannot keep {:?}, which has not returned: {error}",
                first.as_path()
            ))
        })?;
        let example = Text::of_path(escape_parent_components(first.as_path()));
        Ok(Kept { folder: Text::of_path(folder), count, example })
    }
}
