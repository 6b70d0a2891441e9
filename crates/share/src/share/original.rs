//! The files of a source, and whether they still are what it shares.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use althing_client::logging;
use althing_engine_api::{Error, ErrorKind};
use althing_swarm::{Kind, Manifest};
use tokio::sync::Mutex;

use super::Share;
use super::content::Content;
use super::files::{BlockingWork, Root, file_error};
use super::scan::{self, EXCLUDE_HINT, FileStamp};
use super::selection::{Selection, warn_of_mistaken_patterns};

pub(super) struct Original {
    pub(super) root: Root,
    pub(super) content: Arc<Content>,
    /// As the user has named it. A link in it can get another target.
    named: Root,
    selection: Selection,
    stamps: Vec<FileStamp>,
    /// When the last comparison began, and whether it has found a change.
    last_check: Mutex<(Instant, bool)>,
}

impl Original {
    /// Reads all files, and blocks.
    pub(super) fn scan_and_hash(
        share: &Share,
        path: &Path,
        work: &BlockingWork,
    ) -> Result<Self, Error> {
        let selection = Selection::new(&share.excluded, share.follows_links)?;
        warn_of_mistaken_patterns(&share.excluded, path);

        let unreadable = |error| file_error("read", path, error);
        let root = Root(path.canonicalize().map_err(unreadable)?);
        let named = Root(std::path::absolute(path).map_err(unreadable)?);
        let nameless = || Error::new(ErrorKind::Input, "the root folder cannot be shared");
        let name = path.file_name().or_else(|| root.0.file_name()).ok_or_else(nameless)?;

        let advise = |error: Error| match error.kind() {
            ErrorKind::Server if root.0.read_dir().is_ok() => error.with_hint(EXCLUDE_HINT),
            _ => error,
        };
        let (content, stamps) =
            scan::scan_content(&root, name.as_bytes(), &selection, work).map_err(advise)?;
        let content =
            Arc::new(if share.has_modes { content } else { content.with_implied_modes() });

        if content.encoded.len() > Manifest::BYTES_MAX {
            return Err(Error::new(ErrorKind::Input, "the list of files exceeds 128 MiB")
                .with_hint("share an archive of the folder"));
        }

        let last_check = Mutex::new((Instant::now(), false));
        Ok(Self { root, content, named, selection, stamps, last_check })
    }

    /// Warns when it first finds a change. Calls that wait together share one comparison.
    pub(super) async fn has_changed(self: &Arc<Self>) -> bool {
        let asked_at = Instant::now();
        let mut last_check = self.last_check.lock().await;
        let (checked_at, had_changed) = *last_check;
        if checked_at > asked_at {
            return had_changed;
        }

        let began = Instant::now();
        let original = self.clone();
        let change =
            BlockingWork::run(&Arc::default(), move |work| original.first_change(work)).await;

        if let Some(path) = change.as_ref().filter(|_| !had_changed) {
            logging::warn!("{path:?} has changed, and no fetch gets that until you share it again");
        }
        *last_check = (began, change.is_some());
        change.is_some()
    }

    fn first_change(&self, work: &BlockingWork) -> Option<PathBuf> {
        let listed = scan::list_entries(&self.named, self.content.name(), &self.selection, work);
        let Ok((layout, stamps, _)) = listed else { return Some(self.named.0.clone()) };

        let before = self.content.manifest.layout.entries();
        let now = layout.entries();
        // The time of a folder also changes with what is excluded.
        let is_same = |at: &usize| {
            before[*at] == now[*at]
                && (now[*at].kind == Kind::Folder || self.stamps[*at] == stamps[*at])
        };
        let same = (0..before.len().min(now.len())).take_while(is_same).count();
        [before.get(same), now.get(same)]
            .into_iter()
            .flatten()
            .map(|entry| self.named.entry_path(entry))
            .min()
    }
}
