//! The file that holds the jobs of a user who names no store.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use althing::resolver::Store;
use althing_command_jobs::scratch::create_own_folder;
use althing_os::disk::{Location, location};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use crate::failure::{Failure, Kind};
use crate::output::warn;

/// What to do if the file cannot be used.
pub(crate) const HINT: &str =
    "set XDG_STATE_HOME to a folder on a local disk that is not full, or pass --engine URL";

/// The place of the file, which need not exist.
pub(crate) struct LocalStore {
    folder: PathBuf,
    /// The usual folder, if it is on a network disk, as the homes of a cluster are.
    avoided: Option<PathBuf>,
}

impl LocalStore {
    pub(crate) fn find() -> Result<Self, Failure> {
        let state = althing_os::files::xdg_folder("XDG_STATE_HOME", ".local/state")
            .ok_or_else(|| Failure::usage("there is no home folder for the jobs").hint(HINT))?;
        let usual = state.join("althing");

        let disk = usual.ancestors().find_map(|folder| location(folder).ok());
        if disk != Some(Location::Network) {
            return Ok(Self { folder: usual, avoided: None });
        }
        let user = rustix::process::geteuid().as_raw();
        Ok(Self { folder: format!("/var/tmp/althing-{user}").into(), avoided: Some(usual) })
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.folder.join("jobs.db")
    }

    pub(crate) fn address(&self) -> Result<Store, Failure> {
        let path = self.path();
        let path = percent_encode(path.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC);
        Ok(Store::from_url(&format!("sqlite:{path}"), "the default")?)
    }

    /// Returns the address, after it has made sure that the folder exists and is this user's.
    pub(crate) fn prepare(&self) -> Result<Store, Failure> {
        self.create_folder().map_err(|error| {
            let message = format!("cannot create {}", self.folder.display());
            Failure::new(Kind::Other, message).cause(error).hint(HINT)
        })?;
        self.address()
    }

    /// Whoever can write to the file can run commands as this user.
    fn create_folder(&self) -> io::Result<()> {
        let Self { folder, avoided } = self;
        let Some(usual) = avoided else {
            return DirBuilder::new().recursive(true).mode(0o700).create(folder);
        };
        if !folder.exists() {
            warn(&format!(
                "{usual:?} is on a network disk, so this machine keeps its jobs in {folder:?}"
            ));
        }
        create_own_folder(folder)
    }
}
