//! Decides whether a run continues, replaces or refuses the job that has its name.

use althing::jobs::{Phase, Status};
use althing_command_jobs::history::StaleTask;
use althing_command_jobs::sent;
use althing_command_jobs::stored::{CommandJob, Description, Parameters};

use super::identity::Identity;
use super::{REPLACE_HINT, RunArguments};
use crate::commands::jobs::connection::Connection;
use crate::commands::jobs::require;
use crate::commands::jobs::show::{Folder, JobLog, counts_text};
use crate::failure::Failure;
use crate::output::{Format, eprint_line, note, note_store, warn};

/// Says what happens to an existing job, and returns it if this run continues it. The job keeps its
/// shell.
pub(super) async fn prepare(
    connection: &Connection,
    arguments: &RunArguments,
    identity: &Identity,
    description: &mut Description,
    format: Format,
) -> Result<Option<Status>, Failure> {
    if let Some(name) = &arguments.after {
        if *name == identity.name {
            return Err(Failure::usage("a job cannot run after itself"));
        }
        let earlier = require(&connection.althing.jobs(name), name).await?;
        let files = Description::of(&earlier).and_then(|it| it.files).unwrap_or_default();
        if !files.returns.is_empty() && !earlier.has_succeeded() {
            return Err(Failure::usage(format!(
                "the last files of `{name}` appear only after it has succeeded"
            ))
            .hint("start this job when that `althing run` has ended, as with &&"));
        }
    }
    let job: CommandJob = connection.althing.jobs(&identity.name);
    let Some(status) = job.status().await? else {
        let has_log = arguments.output.joblog.as_deref().is_some_and(JobLog::has_tasks);
        let has_results = arguments.output.results.as_deref().is_some_and(Folder::has_files);
        if (has_log || has_results) && arguments.is_resuming() {
            return Err(Failure::usage(format!("there is no job `{}` to resume", identity.name))
                .cause(format!(
                    "Althing resumes from {}, and not from --joblog or --results",
                    connection.store
                ))
                .hint(
                    "pass only the inputs that are left, or remove those files to run all; a job \
                     with a name stays after its end, so its line can be repeated",
                ));
        }
        return Ok(None);
    };
    let exists = format!("the job `{}` exists ({})", status.name, counts_text(&status));
    let found = Description::of(&status).unwrap_or_default();
    if identity.replaces {
        note(format, &format!("{exists}; deleting it with its results"));
        note_store(format, &connection.store.to_string());
        return connection.delete_job(&status, &description.sent).await.map(|()| None);
    }
    if found.command == description.command {
        description.shell.clone_from(&found.shell);
    }
    let difference = match &found {
        _ if status.phase == Phase::Cancelled => Some("it is cancelled"),
        found if found.command != description.command => Some("it has another command"),
        found if found.folder != description.folder => Some("it has another working folder"),
        found if found.sent != description.sent => Some("it has sent other files"),
        found if found.files != description.files => Some("it transfers or returns other paths"),
        found if found.environment != description.environment => {
            Some("it has other variables or functions")
        }
        found => (found != description).then_some("it has other options for its inputs"),
    };
    if let Some(cause) = difference {
        let unused = description.sent.iter().filter(|it| !found.sent.contains(it));
        sent::forget(&connection.althing, &identity.name, unused).await?;
        return Err(Failure::usage(exists).cause(cause).hint(REPLACE_HINT));
    }
    announce(&status, identity, &exists, format);
    Ok(Some(status))
}

/// Opens the failed tasks if the run retries them, and returns the job as it then is.
pub(super) async fn reopen(
    job: &CommandJob,
    identity: &Identity,
    status: Status,
) -> Result<Status, Failure> {
    if !identity.retries_failed || status.failed == 0 {
        return Ok(status);
    }
    job.retry().await?;
    require(job, &identity.name).await
}

fn announce(status: &Status, identity: &Identity, exists: &str, format: Format) {
    if identity.is_named() {
        return note(format, &format!("{exists}; only open tasks and new inputs run"));
    }

    let counts = counts_text(status);
    let mut text =
        format!("this line continues its earlier run ({counts}); --replace runs all again");
    if status.running > 0 {
        text += "\nthe tasks that were running start again when their leases have expired";
    }
    // A crontab has --quiet, and one input that always fails would stop the others in silence.
    match status.phase == Phase::Finished && status.done > 0 {
        true => eprint_line(format!("warning: {text}")),
        false => note(format, &text),
    }
}

/// Fails if results were made from other files than those of now. A user who mends a script and
/// resumes wants just that, and gets a warning.
pub(super) fn require_same_files(
    arguments: &RunArguments,
    before: &Status,
    parameters: &Parameters,
    stale: &[StaleTask],
) -> Result<(), Failure> {
    let stored = Parameters::of(before);
    let has_other_script = stored.scripts_stamp != parameters.scripts_stamp;
    // The user of a name expects old results, and the jobs of version 0.2 have no stamp.
    let is_noted = arguments.name.is_some() && stored.scripts_stamp.is_some();
    if has_other_script && is_noted && before.done > 0 {
        eprint_line(format!(
            "warning: {} results of `{}` are from an older version of its script; --replace runs \
             all again",
            before.done, before.name
        ));
    }

    let has_other_script = has_other_script && arguments.name.is_none();
    let (files, count) = match stale {
        _ if before.done > 0 && stored.common_stamp != parameters.common_stamp => {
            ("a --basefile".to_owned(), before.done)
        }
        _ if before.done > 0 && has_other_script => ("its script".to_owned(), before.done),
        all @ [first, ..] => {
            (format!("files such as {:?}", first.path.as_path()), all.len() as u64)
        }
        [] => return Ok(()),
    };
    let text = format!("{count} results of `{}` are from an older version of {files}", before.name);
    if !arguments.is_resuming() {
        return Err(Failure::usage(text).hint("--replace runs all again, and --resume keeps them"));
    }
    warn(&text);
    Ok(())
}
