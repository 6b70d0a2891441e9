//! What `althing run` says at its end, and its exit code.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant, SystemTime};

use althing::jobs::{HaltOn, Phase, Status};
use althing_command_jobs::stored::FinishedCommand;
use althing_process::GRACE;

use super::Run;
use super::kept::KeptFiles;
use super::progress::{count_text, rate_text, time_text};
use crate::commands::jobs::retried;
use crate::commands::jobs::show::counts_text;
use crate::failure::{Failure, Kind};
use crate::outcome::Outcome;
use crate::output::{eprint_line, note, printable_truncated};

/// The number of machines that are counted.
const MACHINES_MAX: usize = 10_000;

/// What the printed results have in common.
pub(super) struct Tally {
    began: Instant,
    machines: BTreeSet<String>,
    /// The start of the latest task, as Unix time in seconds.
    latest: f64,
    has_failure: bool,
    kept: KeptFiles,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            machines: BTreeSet::new(),
            latest: 0.0,
            has_failure: false,
            kept: KeptFiles::default(),
        }
    }

    pub(super) fn add(&mut self, task: &FinishedCommand) {
        self.has_failure |= task.failure.is_some();
        let Some(output) = &task.output else { return };
        self.kept.add(output);
        self.latest = self.latest.max(output.start);
        if self.machines.len() < MACHINES_MAX && !self.machines.contains(&output.machine) {
            self.machines.insert(output.machine.clone());
        }
    }
}

impl Run<'_> {
    pub(super) fn conclude(&self, status: &Status, tally: &Tally) -> Result<Outcome, Failure> {
        tally.kept.warn();
        self.warn_of_held_back();
        let is_kept = !self.submitter.origin.transit.is_bypassing();
        if !is_kept && self.identity.is_named() {
            // `job results` will fail, so `--quiet` must not hide this.
            eprint_line(format!(
                "warning: `{}` has not kept its output, because its store has too little room",
                status.name
            ));
        }
        if tally.has_failure && status.has_succeeded() {
            return Err(retried(&status.name));
        }
        let wants_halt = self.arguments.halt.and_then(|it| it.0).is_some_and(|it| match it.on {
            HaltOn::Success => status.done > 0,
            HaltOn::Either => status.failed == 0,
            HaltOn::Failure => false,
        });
        let has_succeeded =
            status.has_succeeded() || wants_halt && status.phase != Phase::Cancelled;
        let name = &status.name;
        let phase = status.phase.name();
        let command = |verb| self.connection.command(&format!("job {verb} {name}"));
        let is_watched = self.arguments.output.bar || std::io::stderr().is_terminal();
        if !self.warn_if_nothing_ran(status, Some(tally)) && is_watched {
            note(self.format, &self.summary(status, tally));
            if has_succeeded && is_kept && self.identity.is_named() {
                let results = command("results");
                let delete = command("delete");
                note(
                    self.format,
                    &format!("next: {results} prints the output again, {delete} frees the name"),
                );
            }
        }
        if has_succeeded {
            return Ok(Outcome::Done);
        }
        let failure = Failure::new(
            Kind::Other,
            format!("the job `{name}` is {phase}: {}", counts_text(status)),
        );
        let failure = match self.arguments.output.reduce {
            Some(_) => failure.cause(
                "--reduce needs all tasks to succeed; for no match, write 'grep X || [ $? = 1 ]'",
            ),
            None => failure,
        };
        Err(match status.failed {
            0 => failure,
            _ if !is_kept && self.parameters.printed.is_some() => failure.hint(format!(
                "{}, then this command with --resume-failed and >> FILE",
                command("failed")
            )),
            _ if !is_kept => {
                failure.hint(format!("{}, then this command with --replace", command("failed")))
            }
            _ if !self.identity.is_named() => failure
                .hint(format!("{}, then this command with --resume-failed", command("failed"))),
            _ => failure.hint(format!(
                "{}, then this command with --resume-failed, or {}",
                command("failed"),
                command("retry")
            )),
        })
    }

    /// Returns whether the job has no input, or had finished before this run and has got no more.
    ///
    /// It warns also under `--quiet`, because a crontab would otherwise do nothing in silence.
    pub(super) fn warn_if_nothing_ran(&self, status: &Status, tally: Option<&Tally>) -> bool {
        if status.total == Some(0) && self.description.reads_blocks {
            eprint_line("warning: nothing ran: there is no input");
            return true;
        }
        if status.total == Some(0) {
            eprint_line(
                "warning: nothing ran: there is no input; the command runs once for each word \
                 after :::, or for each line of standard input",
            );
            return true;
        }
        let is_unchanged = |it: &Status| it.phase == Phase::Finished && it.total == status.total;
        if !self.before.as_ref().is_some_and(is_unchanged) {
            return false;
        }
        let latest = tally.and_then(|it| Duration::try_from_secs_f64(it.latest).ok());
        let latest = latest.filter(|it| (1..1 << 36).contains(&it.as_secs()));
        let time = latest.map(|it| humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + it));
        let time = time.map(|it| format!(" at {it}")).unwrap_or_default();
        let completes_file = self
            .parameters
            .printed
            .is_some_and(|printed| printed.is_continued && Some(printed.tasks) < status.total);
        if !self.arguments.is_resuming() && !completes_file {
            eprint_line(format!(
                "warning: nothing ran: the job `{}` had finished{time}, and its results are old; \
                 --replace runs the inputs again",
                status.name
            ));
        }
        true
    }

    /// It warns also under `--quiet`, because these inputs get no result.
    pub(super) fn warn_of_held_back(&self) {
        let (count @ 1.., files) = self.held_back.count_and_examples() else { return };
        let inputs = count_text(count, "further input");
        let files = Vec::from_iter(files.iter().map(|file| printable_truncated(file, 80)));
        // By then, a job without a name is forgotten.
        let advice = match self.identity.is_named() {
            true => "--add-new runs such files too",
            false => "--add-new would have run them, and a line with only those does now",
        };
        eprint_line(format!(
            "warning: the run has left out {inputs} that appeared after the job began, and may be \
             its results, such as {}; {advice}",
            files.join(", ")
        ));
    }

    /// Tells the user who has interrupted the run that the job is not paused.
    pub(super) fn say_what_goes_on(&self) {
        let cancel = self.connection.command(&format!("job cancel {}", self.identity.name));
        if self.machine.as_ref().is_some_and(|it| it.is_busy()) {
            let grace = GRACE.as_secs();
            note(
                self.format,
                &format!(
                    "the commands here have {grace}s to clean up; interrupt again to kill them"
                ),
            );
        }
        if self.submitter.origin.transit.is_bypassing() {
            let fate = match self.parameters.printed {
                Some(_) => {
                    "the same command continues it with >> FILE, and starts over with > FILE"
                }
                None => "the same command starts over",
            };
            return note(self.format, &format!("the output was too large to keep: {fate}"));
        }
        let is_alone = !self.identity.is_named() && self.connection.is_file();
        if is_alone || self.sources.starts_workers() || self.description.needs_submitter() {
            return note(self.format, "the job stays, and the same command continues it");
        }
        note(
            self.format,
            &format!(
                "the job stays, and the same command continues it; other workers go on with it \
                 until {cancel}"
            ),
        );
    }

    fn summary(&self, status: &Status, tally: &Tally) -> String {
        let seconds = tally.began.elapsed().as_secs_f64();
        let skipped = self.parameters.printed_tasks();
        let earlier = self.before.as_ref().map_or(skipped, |before| before.done + before.failed);
        let count = (status.done + status.failed).saturating_sub(earlier);
        let mut text = format!(
            "{}: {} in {}",
            self.identity.label,
            count_text(count, "task"),
            time_text(seconds)
        );
        if count > 0 {
            let machines = count_text(tally.machines.len() as u64, "machine");
            text += &format!(" ({}) on {machines}", rate_text(count as f64 / seconds));
        }
        if let kept @ 1.. = earlier.saturating_sub(self.parameters.retired.count()) {
            text += &format!(", and {kept} from an earlier run");
        }
        text + &match status.failed {
            0 => ", none failed".to_owned(),
            failed => format!(", {failed} failed"),
        }
    }
}
