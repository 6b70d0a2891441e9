//! The folder that a task with files has for itself.
//!
//! It repeats the path of the submitter's working folder, so that `../data` has a place too.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use althing_process::blocking;
use althing_share::share::stream::Receiver;
use parking_lot::Mutex;

use super::common::CommonFiles;
use super::made::WorkspaceSnapshot;
use crate::link::Stream;
use crate::link::tree::{self, Durability, TransferError};
use crate::link::wire::WireReader;
use crate::protocol::{AttemptError, JobPlan, RunOrder};
use crate::scratch::{self, ScratchFolder};
use crate::sent::base;
use crate::stored::Text;

/// The folders of one job on this machine.
pub(super) struct Workspaces {
    root: PathBuf,
    /// `None` if the folders stay.
    scratch: Option<ScratchFolder>,
    /// The start of the name of a folder that stays.
    lasting_prefix: String,
    /// The folder for files that must outlast the scratch folder, once a task has left one.
    lasting: Mutex<Option<PathBuf>>,
    /// The submitter's working folder.
    start: PathBuf,
    /// The files of `--basefile` and `--send`.
    common: Arc<CommonFiles>,
}

#[derive(Clone)]
pub(super) struct Workspace {
    pub(super) root: PathBuf,
    start: PathBuf,
}

impl Workspaces {
    /// Receives the files that are `common` to all tasks.
    pub(super) async fn new(
        plan: &JobPlan,
        common: &[Text],
        sent: Option<PathBuf>,
        from: Option<(&mut Stream, &mut Receiver<Stream>)>,
    ) -> Result<Self, String> {
        let parent = plan.parameters.scratch_folder();
        let lasting_prefix = format!("althing-job-{}.", plan.name);
        let kept_as = (!plan.parameters.cleans_up).then(|| lasting_prefix.clone());

        let create = move || {
            let created = match kept_as {
                Some(prefix) => {
                    scratch::create_private_folder(&parent, &prefix).map(|root| (root, None))
                }
                None => {
                    ScratchFolder::new(&parent).map(|scratch| (scratch.path.clone(), Some(scratch)))
                }
            };
            created.map_err(|error| {
                format!("cannot create a folder in {parent:?} (--tmpdir): {error}")
            })
        };
        let (root, scratch) = blocking(create).await?;

        let start = plan.description.folder.as_path().to_owned();
        let shared = Workspace { root: root.join("common"), start: start.clone() };

        if let Some((control, receiver)) = from {
            for path in common.iter().map(Text::as_path) {
                let fetched = base::fetch(control, receiver, shared.path_inside(path)).await;
                fetched.map_err(|reason| format!("cannot get {path:?} (--basefile): {reason}"))?;
            }
        }

        let complete = move || {
            fs::create_dir_all(shared.folder())?;
            // The cache can be on another disk, to which no hard link leads.
            sent.map_or(Ok(()), |sent| {
                CommonFiles::list(sent)?.add_missing_to(&shared.folder(), &[])
            })?;
            CommonFiles::list(shared.root)
        };
        let common = blocking(complete).await.map_err(|error| {
            let disk = plan.parameters.scratch_folder();
            format!("cannot store the common files in {disk:?} (--tmpdir): {error}")
        })?;
        let common = Arc::new(common);
        Ok(Self { root, scratch, lasting_prefix, lasting: Mutex::default(), start, common })
    }

    /// After a change, a task may have read wrong files.
    pub(super) async fn require_common_unchanged(&self) -> Result<(), AttemptError> {
        let common = self.common.clone();
        let changed = blocking(move || Some(Path::new("/").join(common.changed_file()?))).await;
        changed.map_or(Ok(()), |path| {
            Err(AttemptError::OfMachine(format!(
                "a task has changed its {path:?}, which all tasks share; --transferfile gives each \
                 a copy"
            )))
        })
    }

    pub(super) const fn cleans_up(&self) -> bool {
        self.scratch.is_some()
    }

    /// Returns a folder beside the root, which no cleanup removes. It blocks.
    pub(super) fn ensure_persistent_folder(&self) -> io::Result<PathBuf> {
        let mut lasting = self.lasting.lock();
        let folder = match lasting.take() {
            Some(folder) => folder,
            None => {
                scratch::create_private_folder(&self.root.with_file_name(""), &self.lasting_prefix)?
            }
        };
        Ok(lasting.insert(folder).clone())
    }

    pub(super) fn workspace_named(&self, name: &str) -> Workspace {
        Workspace { root: self.root.join(name), start: self.start.clone() }
    }

    /// Receives a task's files, and adds the common ones. Returns all that it then has.
    pub(super) async fn receive_task_files(
        &self,
        workspace: &Workspace,
        order: &RunOrder,
        from: &mut impl WireReader,
    ) -> Result<WorkspaceSnapshot, AttemptError> {
        workspace.receive(&order.transfers, from).await?;
        let returns =
            Vec::from_iter(order.returns.iter().map(|path| workspace.path_inside(path.as_path())));
        let searched =
            order.patterns.iter().map(|pattern| workspace.path_inside(&pattern.fixed_folder()));
        let searched = Vec::from_iter(searched);

        let common = self.common.clone();
        let own = workspace.clone();
        let prepare = move || {
            fs::create_dir_all(own.folder())?;
            returns.iter().filter_map(|path| path.parent()).try_for_each(fs::create_dir_all)?;
            searched.iter().try_for_each(fs::create_dir_all)?;
            common.add_missing_to(&own.root, &returns).map(|()| WorkspaceSnapshot::of(&own))
        };

        blocking(prepare).await.map_err(|error| workspace.write_error("its folders", &error))
    }

    /// Removes the folder, unless the user keeps those in which a command `has_run`.
    pub(super) async fn remove_unless_kept(&self, workspace: Workspace, has_run: bool) {
        if self.cleans_up() || !has_run {
            blocking(move || scratch::remove(&workspace.root)).await;
        }
    }
}

impl Workspace {
    /// Returns where the command runs.
    pub(super) fn folder(&self) -> PathBuf {
        self.path_inside(Path::new(""))
    }

    async fn receive(
        &self,
        paths: &[Text],
        from: &mut impl WireReader,
    ) -> Result<(), AttemptError> {
        let places = Vec::from_iter(paths.iter().map(|path| self.path_inside(path.as_path())));
        tree::receive(from, &places, Durability::Temporary).await.map_err(|fault| match fault {
            TransferError::Link => AttemptError::Lost,
            TransferError::Unreadable(reason) => {
                AttemptError::OfTask(format!("cannot transfer {reason}"))
            }
            TransferError::Unwritable(at, error) => {
                self.write_error(&format!("{:?}", paths[at].as_path()), &error)
            }
        })
    }

    /// Returns the place of a submitter's path, which is always inside.
    fn path_inside(&self, path: &Path) -> PathBuf {
        let mut inside = PathBuf::new();
        for part in self.start.join(path).components() {
            match part {
                Component::Normal(name) => inside.push(name),
                Component::ParentDir => drop(inside.pop()),
                _ => {}
            }
        }
        self.root.join(inside)
    }

    fn write_error(&self, what: &str, error: &io::Error) -> AttemptError {
        use io::ErrorKind::{AlreadyExists, InvalidFilename, IsADirectory, NotADirectory};

        let disk = self.root.ancestors().nth(2).unwrap_or(&self.root);
        let reason = format!("cannot store {what} in {disk:?} (--tmpdir): {error}");
        match error.kind() {
            _ if scratch::is_disk_full_error(error) => AttemptError::NoRoom(reason),
            AlreadyExists | InvalidFilename | IsADirectory | NotADirectory => {
                AttemptError::OfTask(reason)
            }
            _ => AttemptError::OfMachine(reason),
        }
    }
}
