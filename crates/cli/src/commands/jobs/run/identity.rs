//! Finds the job that a run works on, also if the line names none.
//!
//! The name of such a job has a checksum of its machine, folder and command, and a random end. Runs
//! of one command with other inputs, or at the same time, thus each have a job of their own.

use std::fs::{self, File, TryLockError};
use std::path::PathBuf;
use std::time::Duration;

use althing::jobs::{Phase, Status, is_job_name};
use althing_command_jobs::history::History;
use althing_command_jobs::inputs::Preview;
use althing_command_jobs::scratch::create_own_folder;
use althing_command_jobs::stored::{CommandJob, Description, Parameters};
use althing_process::signals::exit_code;
use rustix::process::{Signal, geteuid};
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::RunArguments;
use super::draft::{Data, Draft};
use crate::commands::jobs::connection::Connection;
use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::output::warn;

/// The number of the latest jobs of a command among which a line can find its own.
const CANDIDATES_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 20;
/// Signals no longer end the process by then, so it must not wait for a dead engine.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Identity {
    pub(super) name: String,
    /// What the progress and the summary call the job.
    pub(super) label: String,
    /// Whether an existing job of this name is deleted first.
    pub(super) replaces: bool,
    /// Whether the job has finished, and a line without a name would rather not compare its data.
    pub(super) prefers_new_job: bool,
    pub(super) retries_failed: bool,
    /// Only a job without a given name has one.
    claim: Option<Claim>,
}

impl Identity {
    pub(super) async fn find(
        connection: &Connection,
        arguments: &RunArguments,
        draft: &mut Draft,
    ) -> Result<Self, Failure> {
        let RunArguments { replace, resume_failed, .. } = *arguments;
        if let Some(name) = arguments.name.clone() {
            return Ok(Self {
                label: name.clone(),
                name,
                replaces: replace,
                prefers_new_job: false,
                retries_failed: resume_failed,
                claim: None,
            });
        }

        let description = &draft.setting.description;
        let label = if arguments.has_command() { label_of(description) } else { "commands".into() };
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let mut owner = format!("{}@{host}", geteuid().as_raw());
        // Blocks are compared only as they are cut, when it is too late for another job.
        if let Data::Blocks(blocks) = &draft.data {
            owner += &format!(" {}", block_in_place(|| blocks.fingerprint())?);
        }
        let prefix = format!("{label}-{:08x}-", description.checksum(&owner));

        let (claim, starts_over) = match find_earlier(connection, &prefix, arguments, draft).await?
        {
            Some(found) => found,
            None => (Claim::new(&prefix), false),
        };
        Ok(Self {
            name: claim.job.clone(),
            label,
            // The output file of blocks can still speak for the old job.
            replaces: replace || starts_over && matches!(draft.data, Data::Lists(_)),
            prefers_new_job: starts_over,
            retries_failed: true,
            claim: Some(claim),
        })
    }

    pub(super) const fn is_named(&self) -> bool {
        self.claim.is_none()
    }

    /// Deletes a job without a given name, unless the same line has something to continue.
    pub(super) async fn forget_after(
        &self,
        outcome: &Result<Outcome, Failure>,
        connection: &Connection,
    ) {
        let is_delivered = match outcome {
            _ if self.is_named() => return,
            Ok(Outcome::Done) => true,
            // The reader, such as `head`, has all that it wants.
            Ok(Outcome::Exit(code)) if *code == exit_code(Signal::PIPE) => true,
            Ok(_) => return,
            Err(_) => false,
        };

        let deletion = timeout(DELETION_TIMEOUT, self.delete(is_delivered, connection)).await;
        if is_delivered && !deletion.is_ok_and(|deleted| deleted.is_ok()) {
            let delete = connection.command(&format!("job delete {}", self.name));
            warn(&format!("the engine has not deleted the job in time; {delete} does"));
        }
    }

    async fn delete(&self, is_delivered: bool, connection: &Connection) -> Result<(), Failure> {
        let job: CommandJob = connection.althing.jobs(&self.name);
        let has_begun = |status: &Status| {
            status.done + status.failed + status.running + Parameters::of(status).printed_tasks()
                > 0
        };
        let Some(status) = job.status().await?.filter(|it| is_delivered || !has_begun(it)) else {
            return Ok(());
        };
        connection.delete_job(&status, &[]).await
    }
}

/// Returns the job that the line continues, and whether it starts over.
async fn find_earlier(
    connection: &Connection,
    prefix: &str,
    arguments: &RunArguments,
    draft: &mut Draft,
) -> Result<Option<(Claim, bool)>, Failure> {
    let mut jobs = connection.althing.list_jobs().await?;
    jobs.retain(|(name, _)| name.starts_with(prefix) && is_job_name(name));
    jobs.sort_by_key(|(_, revision)| std::cmp::Reverse(*revision));

    let demand = draft.demand(false);
    // Such a job refuses other data, which a later line is likely to have.
    let is_rigid = (draft.is_batched() || !arguments.send.is_empty()) && !arguments.is_resuming();
    let mut preview: Option<Preview> = None;
    for claim in jobs.iter().filter_map(|(name, _)| Claim::take(name)).take(CANDIDATES_MAX) {
        let job: CommandJob = connection.althing.jobs(&claim.job);
        let Some(status) = job.status().await?.filter(|it| it.phase != Phase::Cancelled) else {
            continue;
        };
        let has_finished = status.phase == Phase::Finished;
        // The submission compares blocks, and the inputs of a job that is too large to read.
        let Data::Lists(lists) = &mut draft.data else {
            return Ok(Some((claim, is_rigid && has_finished)));
        };
        let Some(history) = History::read(&job, &status).await? else {
            return Ok(Some((claim, has_finished)));
        };

        let line = match &mut preview {
            Some(line) => line,
            unread => unread.insert(lists.opened.preview().await),
        };
        if history.is_continued_by(line, demand) {
            return Ok(Some((claim, is_rigid && has_finished)));
        }
    }
    Ok(None)
}

/// Returns the name of the program, as far as the name of a job can have it.
fn label_of(description: &Description) -> String {
    let first = description.command[0].0.trim_ascii();
    let path = first.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let program = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();

    let plain = program.iter().take_while(|it| it.is_ascii_alphanumeric() || b"-_.".contains(it));
    let label = String::from_iter(plain.take(LABEL_BYTES_MAX).copied().map(char::from));
    if label.starts_with(char::is_alphanumeric) { label } else { "job".to_owned() }
}

/// Keeps the other runs of this machine from a job. Unlike a lock in the engine, it is free as soon
/// as its process is killed.
struct Claim {
    job: String,
    /// Without a file, two runs can share the job, as they do a named one.
    lock: Option<(PathBuf, File)>,
}

impl Claim {
    fn new(prefix: &str) -> Self {
        let job = format!("{prefix}{:06x}", rand::random::<u32>() >> 8);
        Self::take(&job).unwrap_or(Self { job, lock: None })
    }

    /// Returns `None` if another run has the job.
    fn take(job: &str) -> Option<Self> {
        let folder = PathBuf::from(format!("/tmp/althing-runs-{}", geteuid().as_raw()));
        let path = folder.join(job);
        let file = create_own_folder(&folder).and_then(|()| File::create(&path)).ok();

        match file.as_ref().map(File::try_lock) {
            Some(Err(TryLockError::WouldBlock)) => None,
            _ => Some(Self { job: job.to_owned(), lock: file.map(|file| (path, file)) }),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some((path, _)) = &self.lock {
            // An empty file that stays does no harm.
            let _ = fs::remove_file(path);
        }
    }
}
