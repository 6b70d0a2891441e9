//! Prints the results of commands.

mod folder;
mod job_log;
mod json;
mod status;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Write as _};
use std::sync::Arc;

use althing::ErrorKind;
use althing_command_jobs::origin::OutputFile;
use althing_command_jobs::spool::Spool;
use althing_command_jobs::stored::{
    CommandJob, FinishedCommand, Input, Output, Stream, input_text, rows,
};
use althing_command_jobs::template::{Label, Template, Values};
use althing_command_jobs::worker::Lines;
use futures_util::TryStreamExt as _;
use indicatif::ProgressBar;
use parking_lot::Mutex;

pub(super) use self::folder::Folder;
pub(super) use self::job_log::JobLog;
pub(super) use self::status::{counts_text, status_json};
use crate::failure::{Failure, Kind};
use crate::output::{Format, eprint_line, printable, remark};

/// What stands for a failed task's output that is not stored.
const GONE_MARK: &[u8] =
    b"[althing: this output is older than --retention, or was too large to keep]\n";

/// A result with all its output at hand.
pub(super) struct Loaded {
    pub(super) task: FinishedCommand,
    /// Standard output and standard error.
    streams: [Spool; 2],
    /// The number of bytes of each that are printed already.
    pub(super) printed: [u64; 2],
    /// Whether its failure is printed already.
    pub(super) is_announced: bool,
}

impl Loaded {
    /// Fetches large output into temporary files, so that no part is printed if one is missing.
    pub(super) async fn new(job: &CommandJob, task: FinishedCommand) -> Result<Self, Failure> {
        Self::with_passed(job, task, [None, None]).await
    }

    /// Like [`Self::new`], with the streams that this process has in place of the engine.
    pub(super) async fn with_passed(
        job: &CommandJob,
        task: FinishedCommand,
        passed: [Option<Spool>; 2],
    ) -> Result<Self, Failure> {
        let mut streams = <[Spool; 2]>::default();
        let stored = task.output.iter().flat_map(|it| [&it.stdout, &it.stderr]);

        for ((spool, stream), passed) in streams.iter_mut().zip(stored).zip(passed) {
            let found = if passed.is_some() { passed } else { fetch(job, stream).await? };
            *spool = match found {
                Some(found) => found,
                None if task.failure.is_some() => spool_of(GONE_MARK)?,
                None => return Err(gone_failure(task.index + 1, stream)),
            };
        }
        Ok(Self { task, streams, printed: [0; 2], is_announced: false })
    }
}

/// Returns `None` if the engine does not have the output.
async fn fetch(job: &CommandJob, stream: &Stream) -> Result<Option<Spool>, Failure> {
    let mut parts = match stream {
        Stream::Inline(text) => return spool_of(&text.0).map(Some),
        Stream::Attached(attachment) => job.read_attachment(*attachment),
        Stream::Passed { .. } => return Ok(None),
    };

    let spool = Spool::default();
    loop {
        match parts.try_next().await {
            Ok(Some(part)) => spool.append(&part).map_err(spool_failure)?,
            Ok(None) => return Ok(Some(spool)),
            Err(error) if error.kind() == ErrorKind::Aborted => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
}

fn spool_of(bytes: &[u8]) -> Result<Spool, Failure> {
    let spool = Spool::default();
    spool.append(bytes).map(|()| spool).map_err(spool_failure)
}

fn gone_failure(number: u64, stream: &Stream) -> Failure {
    let (fate, hint) = match stream {
        Stream::Passed { .. } => ("was too large to keep", "--replace runs all blocks again"),
        _ => ("has expired", super::EXPIRED_HINT),
    };
    Failure::new(Kind::Other, format!("the output of task {number} {fate}")).hint(hint)
}

pub(super) fn spool_failure(error: io::Error) -> Failure {
    let message = format!("cannot keep an output in {}", std::env::temp_dir().display());
    Failure::new(Kind::Other, message).cause(error).hint("set TMPDIR to a folder with room")
}

/// Says where results go, and in which form. Its calls can block.
pub(super) struct Printer {
    pub(super) format: Format,
    /// What starts each line.
    pub(super) tag: Option<Label>,
    /// The command, if it is printed before its output.
    pub(super) command: Option<Template>,
    /// What takes the output in place of this process's streams.
    pub(super) folder: Option<Folder>,
    /// What takes standard output for `--reduce`.
    pub(super) gathered: Option<Arc<File>>,
    /// Standard output, if it can have some of the output already.
    pub(super) file: Option<Arc<OutputFile>>,
    /// The line that must stay below the output.
    pub(super) bar: ProgressBar,
    /// The lines that are printed only once.
    pub(super) said: Mutex<BTreeSet<String>>,
}

impl Printer {
    pub(super) fn new(format: Format) -> Self {
        Self {
            format,
            tag: None,
            command: None,
            folder: None,
            gathered: None,
            file: None,
            bar: ProgressBar::hidden(),
            said: Mutex::default(),
        }
    }

    /// Returns whether standard output gets just what the commands have written to theirs.
    pub(super) fn is_plain(&self) -> bool {
        let adds_text = self.format == Format::Json || self.tag.is_some() || self.command.is_some();
        !adds_text && self.folder.is_none() && self.gathered.is_none()
    }

    /// Returns whether [`Self::print`] writes anything.
    pub(super) fn has_text(&self, task: &FinishedCommand) -> bool {
        let has_output = task
            .output
            .iter()
            .any(|it| it.stdout.size() + it.stderr.size() > 0 || it.warning.is_some());
        let is_always =
            self.format == Format::Json || self.command.is_some() || self.folder.is_some();
        is_always || has_output || task.failure.is_some()
    }

    /// Prints a task's output as its command wrote it, or as a line of JSON. Returns `false` if
    /// standard output is closed.
    pub(super) fn print(&self, loaded: &Loaded) -> Result<bool, Failure> {
        let Loaded { task, streams, printed, is_announced } = loaded;
        if let Some(Output { machine, warning: Some(warning), .. }) = &task.output {
            self.say_once(&format!("warning: {machine}: {warning}"));
        }
        self.folder.as_ref().map_or(Ok(()), |folder| folder.write(task, streams))?;
        if self.format == Format::Json {
            return is_open(
                self.write_stdout(|out| json::write(out, task, streams).map(|()| true)),
            );
        }
        if let Some(template) = &self.command {
            let command = template.show(Values::new(&rows(&task.input), task.index + 1, 1));
            let line = [command.unwrap_or_default(), b"\n".to_vec()].concat();
            self.write_both(task.index, &task.input, [Some(&line[..]), None])?;
        }

        let mut printed = *printed;
        if let Some(file) = &self.file {
            printed[0] = file.confirm(&streams[0])?;
        }
        let mut rest = [0, 1].map(|it| {
            (streams[it].size() > printed[it]).then(|| streams[it].read_from(printed[it]))
        });
        if let Some(mut file) = self.gathered.as_deref()
            && let Some(stdout) = rest[0].take()
        {
            copy(stdout, &self.tag_of(task.index, &task.input), &mut file)
                .map_err(spool_failure)?;
        }
        let is_open = self.folder.is_some() || self.write_both(task.index, &task.input, rest)?;
        self.file.iter().for_each(|file| file.mark_unfinished());

        if !is_announced {
            self.announce(task);
        }
        Ok(is_open)
    }

    /// Like [`Self::print`], for a task that is still running.
    pub(super) fn print_lines(
        &self,
        Lines { index, input, streams }: &Lines,
    ) -> Result<bool, Failure> {
        self.write_both(
            *index,
            input,
            [0, 1].map(|it| Some(&streams[it][..]).filter(|it| !it.is_empty())),
        )
    }

    /// Says that a task has failed, if it has.
    pub(super) fn announce(&self, task: &FinishedCommand) {
        if let Some(reason) = &task.failure {
            let input = input_text(&task.input);
            let reason = printable(reason.as_bytes());
            let line = format!("task {} ({input}) failed: {reason}", task.index + 1);
            self.above_bar(true, || (eprint_line(&line), true));
        }
    }

    /// Writes a line that is no error to standard error.
    pub(super) fn say(&self, line: &str) {
        self.above_bar(true, || (remark(line), true));
    }

    pub(super) fn say_once(&self, line: &str) {
        let is_new = self.said.lock().insert(line.to_owned());
        if is_new {
            self.say(&printable(line.as_bytes()));
        }
    }

    fn write_both(
        &self,
        index: u64,
        input: &Input,
        [stdout, stderr]: [Option<impl Read>; 2],
    ) -> Result<bool, Failure> {
        let tag = self.tag_of(index, input);
        let written = stdout.map_or(Ok(()), |it| self.write_stdout(|out| copy(it, &tag, out)));
        if let Some(stderr) = stderr {
            // A closed standard error must not stop the command.
            let write = || ((), copy(stderr, &tag, &mut io::stderr().lock()).unwrap_or(true));
            self.above_bar(true, write);
        }
        is_open(written)
    }

    fn tag_of(&self, index: u64, input: &Input) -> Vec<u8> {
        let tag = self.tag.as_ref().map(|tag| tag.fill(Values::new(&rows(input), index + 1, 1)));
        tag.map(|tag| [tag, b"\t".to_vec()].concat()).unwrap_or_default()
    }

    /// `write` returns whether it has ended its line.
    fn write_stdout(
        &self,
        write: impl FnOnce(&mut io::StdoutLock<'_>) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.above_bar(!self.bar.is_hidden() && io::stdout().is_terminal(), || {
            let mut out = io::stdout().lock();
            let ends_line = write(&mut out).and_then(|ends_line| out.flush().map(|()| ends_line));
            let has_ended = *ends_line.as_ref().unwrap_or(&true);
            (ends_line.map(drop), has_ended)
        })
    }

    /// Hides the bar while `write` prints to the terminal, and gives it a line of its own again. A
    /// write to a pipe can block, and must not hold the bar meanwhile.
    fn above_bar<T>(&self, is_on_screen: bool, write: impl FnOnce() -> (T, bool)) -> T {
        if !is_on_screen || self.bar.is_hidden() {
            return write().0;
        }
        self.bar.suspend(|| {
            let (result, ends_line) = write();
            if !ends_line {
                eprint_line("");
            }
            result
        })
    }
}

/// Starts each line with `tag`. Returns whether the last line has its end.
fn copy(content: impl Read, tag: &[u8], out: &mut impl io::Write) -> io::Result<bool> {
    let mut content = BufReader::with_capacity(64 << 10, content);
    let mut ends_line = true;
    loop {
        let chunk = content.fill_buf()?;
        if chunk.is_empty() {
            return Ok(ends_line);
        }
        match tag {
            [] => out.write_all(chunk)?,
            _ => out.write_all(&with_tags(chunk, tag, ends_line))?,
        }

        ends_line = chunk.ends_with(b"\n");
        let count = chunk.len();
        content.consume(count);
    }
}

fn with_tags(chunk: &[u8], tag: &[u8], starts_line: bool) -> Vec<u8> {
    let lines = Vec::from_iter(chunk.split_inclusive(|byte| *byte == b'\n'));
    [if starts_line { tag } else { b"" }, &lines.join(tag)].concat()
}

/// A closed pipe, as with `head`, is not an error.
fn is_open(written: io::Result<()>) -> Result<bool, Failure> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => {
            Err(Failure::new(Kind::Other, "cannot write to standard output").cause(error))
        }
    }
}
