//! Decides where a copy goes, and what it may replace there. Its calls block.
//!
//! The source chooses the default name, so that name permits nothing. A fetch replaces what a fetch
//! of the same share has written, an unchanged former version, or a path that its receiver names.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::{Error, ErrorKind};
use althing_swarm::{Digest, Kind};

use super::content::Content;
use super::disk::{find_path, is_untrusted_entry};
use super::files::{BlockingWork, HIDDEN_PREFIX, Root, digest, file_error, inner_path};
use super::receipt::Receipt;
use super::staging::Staging;
use super::tracker::ShareRecord;
use super::{Selection, Share, permissions, scan};

/// A fetch on another machine can move the copy while this one looks at it.
const ATTEMPTS_MAX: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Destination {
    /// As the receiver knows it. It can be a link.
    pub(super) path: PathBuf,
    /// Where that leads.
    pub(super) target: Root,
    share: Share,
    content: Arc<Content>,
    record: ShareRecord,
    former_versions: Vec<Digest>,
    /// The time in the receipt when this fetch began.
    first_time: Option<u64>,
}

/// What is at the destination.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occupant {
    /// Nothing, or an empty folder.
    Nothing,
    ThisVersion,
    Replaceable,
}

impl Destination {
    pub(super) fn new(
        share: Share,
        folder: &Path,
        content: Arc<Content>,
        record: ShareRecord,
        former_versions: Vec<Digest>,
    ) -> Result<Self, Error> {
        let name = share.local_name.as_deref().unwrap_or_else(|| OsStr::from_bytes(content.name()));
        // A source could otherwise send the receipt for another path.
        if name.as_bytes().to_ascii_lowercase().starts_with(HIDDEN_PREFIX.as_bytes()) {
            return Err(
                refusal_error(format!("the name {name:?} is reserved")).with_hint("pass --as NAME")
            );
        }

        let path = folder.join(name);
        let target = if path.is_symlink() && !is_untrusted_entry(&path) {
            path.canonicalize().map_err(|error| file_error("follow the link", &path, error))?
        } else {
            path.clone()
        };
        let first_time = Receipt::read(&target).map(|receipt| receipt.time);
        Ok(Self { path, target: Root(target), share, content, record, former_versions, first_time })
    }

    /// Returns whether this version is in place already. Fails if it may not take the place.
    pub(super) fn adopt_if_in_place(&self, work: &BlockingWork) -> Result<bool, Error> {
        self.repeat_if_moved(|| match self.check_occupant(work)? {
            Occupant::ThisVersion => self.adopt_existing_copy().map(|()| true),
            Occupant::Nothing | Occupant::Replaceable => Ok(false),
        })
    }

    /// Puts the verified content in place, if that is still permitted after the transfer. It calls
    /// `before_move` when the slow part is over.
    pub(super) fn move_into_place(
        &self,
        staging: &Staging,
        work: &BlockingWork,
        mut before_move: impl FnMut(),
    ) -> Result<(), Error> {
        self.repeat_if_moved(|| {
            let occupant = self.check_occupant(work)?;
            if occupant == Occupant::ThisVersion {
                return self.adopt_existing_copy();
            }

            let former = self.read_receipt().filter(|_| occupant == Occupant::Replaceable);
            permissions::inherit_restrictions(
                &staging.root(),
                &self.target,
                &self.content,
                former.as_ref(),
            )?;
            staging.sync(&self.content)?;

            // After a crash, either version can be in place.
            let mut both = self.new_receipt();
            both.modes.extend(former.into_iter().flat_map(|receipt| receipt.modes));
            self.write_receipt(&both)?;

            before_move();
            staging.move_into_place(occupant == Occupant::Replaceable)?;
            // No error may follow, because another attempt would swap the copies back.
            let _ = self.write_receipt(&self.new_receipt());
            Ok(())
        })
    }

    fn repeat_if_moved<T>(&self, mut step: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let identity = || self.target.0.symlink_metadata().ok().map(|found| found.ino());
        for _ in 1..ATTEMPTS_MAX {
            let before = identity();
            let error = match step() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            std::thread::sleep(ATTEMPT_PAUSE);
            if error.kind() != ErrorKind::Server && identity() == before {
                return Err(error);
            }
        }
        step()
    }

    fn check_occupant(&self, work: &BlockingWork) -> Result<Occupant, Error> {
        let target = &self.target.0;
        let Ok(found) = target.symlink_metadata() else { return Ok(Occupant::Nothing) };
        if found.is_dir() && target.read_dir().is_ok_and(|mut children| children.next().is_none()) {
            return self.require_no_mount().map(|()| Occupant::Nothing);
        }

        let difference = if found.is_symlink() {
            Some(target.clone())
        } else {
            scan::first_difference(&self.target, &self.content.manifest, work)?
        };
        let Some(difference) = difference else { return Ok(Occupant::ThisVersion) };

        if !self.share.replaces {
            let place =
                if *target == difference { String::new() } else { format!(" at {difference:?}") };
            return Err(refusal_error(format!(
                "{target:?} exists, and differs from the share{place}"
            ))
            .with_hint("choose another folder, or pass --replace"));
        }

        let receipt = self.read_receipt();
        let time = receipt.as_ref().map(|receipt| receipt.time);
        if time != self.first_time && time > Some(self.record.time) {
            let message = format!("another fetch has put a newer version at {target:?}");
            return Err(
                Error::new(ErrorKind::Aborted, message).with_hint("fetch again to check it")
            );
        }

        self.require_no_mount()?;
        self.refuse_empty_replacement()?;
        // A user who names a link has not named what the link leads to.
        if self.share.local_name.is_none() || *target != self.path {
            self.require_fetched(receipt, work)?;
        }
        Ok(Occupant::Replaceable)
    }

    /// Fails unless a fetch of this share has made what is at the target, or it is a former
    /// version.
    fn require_fetched(&self, receipt: Option<Receipt>, work: &BlockingWork) -> Result<(), Error> {
        let target = &self.target.0;
        let mut versions = self.former_versions.clone();

        let foreign = match receipt {
            Some(Receipt { found: None, modes, .. }) => self.find_path(|path, _| {
                !path.strip_prefix(target).is_ok_and(|inner| modes.contains_key(inner))
            })?,
            receipt => {
                versions.extend(receipt.and_then(|receipt| receipt.found));
                Some(target.clone())
            }
        };

        let Some(foreign) = foreign.filter(|_| !self.matches_any_version(&versions, work)) else {
            return Ok(());
        };

        let share = &self.share.name;
        let name = target.file_name().unwrap_or_default();
        let folder = target.parent().unwrap_or(target);
        Err(refusal_error(format!("no fetch of `{share}` is known to have made {foreign:?}"))
            .with_hint(format!(
                "move it away; to delete it, fetch into {folder:?} with --replace --as {name:?}"
            )))
    }

    /// Recognizes a copy without a receipt by its digest.
    fn matches_any_version(&self, versions: &[Digest], work: &BlockingWork) -> bool {
        let is_listed = |content: &Content| versions.contains(&digest(&content.encoded));
        !versions.is_empty()
            && scan::scan_content(&self.target, self.content.name(), &Selection::default(), work)
                .is_ok_and(|(found, _)| is_listed(&found) || is_listed(&found.with_implied_modes()))
    }

    /// A source whose disk is not mounted shares an empty folder, or one with only a marker.
    fn refuse_empty_replacement(&self) -> Result<(), Error> {
        if self.content.manifest.layout.size() > 0 || self.share.allows_empty {
            return Ok(());
        }

        let has_files = self.content.entries().any(|(entry, _)| entry.kind != Kind::Folder);
        let lost = self.find_path(|_, found| found.is_file() && (found.len() > 0 || !has_files))?;
        lost.map_or(Ok(()), |_| {
            Err(refusal_error(format!(
                "the share `{}` is empty, and {:?} is not",
                self.share.name, self.path
            ))
            .with_hint("check the source; --allow-empty replaces the copy anyway"))
        })
    }

    /// A mount point cannot be moved, and removing a folder would empty the mounts in it.
    fn require_no_mount(&self) -> Result<(), Error> {
        let device = self.target.0.with_file_name(".").metadata().map(|parent| parent.dev()).ok();
        let is_mount = |folder: &Path, found: &Metadata| {
            althing_os::disk::is_mount_root(folder) || device != Some(found.dev())
        };
        self.find_path(|path, found| found.is_dir() && is_mount(path, found))?.map_or(
            Ok(()),
            |mount| {
                Err(refusal_error(format!("{mount:?} is a mount point, and cannot be replaced"))
                    .with_hint("unmount it, or choose another folder"))
            },
        )
    }

    /// Takes the copy that is in place, which can differ from this version in its modes.
    fn adopt_existing_copy(&self) -> Result<(), Error> {
        let former = self.read_receipt();
        let is_written = former.as_ref().is_some_and(|former| former.found.is_none());
        if is_written || self.share.replaces {
            permissions::apply_source_restrictions(&self.target, &self.content, former.as_ref())?;
        } else if permissions::is_more_permissive(&self.target, &self.content) {
            logging::warn!("{:?} is more open than its source; --replace closes it", self.path);
            return Ok(());
        }

        let mut receipt = self.new_receipt();
        receipt.found = (!is_written).then_some(self.record.digest);
        // A bit that the source has opened is not applied, and must not count as closed here.
        for (path, mode) in former.into_iter().flat_map(|former| former.modes) {
            receipt.modes.entry(path).and_modify(|new| *new &= mode);
        }
        // A copy in a read-only folder is whole all the same.
        let _ = self.write_receipt(&receipt);
        Ok(())
    }

    fn read_receipt(&self) -> Option<Receipt> {
        Receipt::read(&self.target.0)
            .filter(|receipt| receipt.share == self.share.unversioned_name())
    }

    fn new_receipt(&self) -> Receipt {
        let modes = self.content.entries().map(|(entry, mode)| (inner_path(entry).into(), mode));
        let share = self.share.unversioned_name().to_owned();
        Receipt { share, time: self.record.time, found: None, modes: modes.collect() }
    }

    fn write_receipt(&self, receipt: &Receipt) -> Result<(), Error> {
        receipt
            .write(&self.target.0)
            .map_err(|error| file_error("write beside", &self.target.0, error))
    }

    fn find_path(
        &self,
        is_wanted: impl Fn(&Path, &Metadata) -> bool,
    ) -> Result<Option<PathBuf>, Error> {
        find_path(&self.target.0, is_wanted)
            .map_err(|error| file_error("read", &self.target.0, error))
    }
}

fn refusal_error(message: String) -> Error {
    Error::new(ErrorKind::Input, message)
}
