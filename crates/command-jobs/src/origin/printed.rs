//! Lets a job of blocks go on at the end of the file to which an earlier run has printed.
//!
//! The job records where its output begins in that file, and each result has the size and the
//! checksum of its part. So the file proves which blocks need neither run nor print again, also
//! after a crash of the machine. An attribute of the file tells any other job that this output is
//! unfinished. The calls of this module block.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, Read as _, Seek as _};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Once;

use crc32c::{Crc32cReader, crc32c, crc32c_append, crc32c_combine};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use rustix::fs::{OFlags, XattrFlags, fcntl_getfl, fgetxattr, fremovexattr, fsetxattr, fstat};

use super::Earlier;
use crate::Invalid;
use crate::host::feed::read_range;
use crate::inputs::Inputs;
use crate::spool::Spool;
use crate::stored::{FinishedCommand, Input, Printed};

const CHUNK_BYTES: u64 = 1 << 20;
/// The name of the attribute. Its value has the offset, size and checksum of the start of the
/// output, because the attribute itself survives when `>` replaces the content.
const MARK_ATTRIBUTE: &str = "user.althing.unfinished";
const MARKED_BYTES_MAX: u64 = 4096;

/// Standard output, if it is a file that this process extends.
pub struct OutputFile {
    file: File,
    printed: Printed,
    /// What the file has after [`Self::printed`], and what the next results must therefore repeat.
    unconfirmed: Mutex<Range<u64>>,
    marking: Once,
}

/// What each finished task has printed, by its index.
pub(super) type OutputByTask = BTreeMap<u64, TaskOutput>;

pub(super) struct TaskOutput {
    bytes: u64,
    checksum: Option<u32>,
    input_checksum: u32,
    /// Whether the task has succeeded, and has left nothing but its output.
    is_settled: bool,
}

impl OutputFile {
    /// Returns `None` also if the file cannot be read, gets standard error too, or is that of
    /// another run.
    pub fn open() -> Option<Self> {
        let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
        let found = stdout.metadata().ok().filter(|found| found.is_file())?;

        let appends = fcntl_getfl(&stdout).ok()?.contains(OFlags::APPEND);
        let is_at_end = appends || stdout.stream_position().ok()? == found.len();
        let has_stderr = fstat(io::stderr()).is_ok_and(|stderr| stderr.st_ino == found.ino());
        if !is_at_end || has_stderr {
            return None;
        }

        let file = File::open("/dev/stdout").ok()?;
        let is_shared = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        (!is_shared).then(|| Self {
            file,
            printed: Printed { offset: found.len(), ..Printed::default() },
            unconfirmed: Mutex::new(found.len()..found.len()),
            marking: Once::new(),
        })
    }

    /// Returns whether standard output is a file with data that `>>` has opened.
    pub fn appends_to_nonempty_file() -> bool {
        let appends = fcntl_getfl(io::stdout()).is_ok_and(|flags| flags.contains(OFlags::APPEND));
        appends && fstat(io::stdout()).is_ok_and(|found| found.st_size > 0)
    }

    pub const fn printed(&self) -> &Printed {
        &self.printed
    }

    /// Returns whether a run was interrupted after it had printed to the file.
    pub fn is_marked_unfinished(&self) -> bool {
        let mut value = [0; 100];
        let length = fgetxattr(&self.file, MARK_ATTRIBUTE, &mut value).unwrap_or(0);
        let start = serde_json::from_slice(&value[..length]).ok();
        start.is_some_and(|(at, bytes, checksum)| {
            self.has_bytes_at(at, bytes, checksum).unwrap_or(false)
        })
    }

    /// Marks the output as unfinished, once there is some. Not every disk can do that.
    pub fn mark_unfinished(&self) {
        let at = self.printed.offset;
        let end = self.file.metadata().map_or(0, |found| found.len()).min(at + MARKED_BYTES_MAX);
        if end > at {
            self.marking.call_once(|| {
                let Ok(start) = read_range(&self.file, at..end) else { return };
                let value = serde_json::json!([at, start.len(), crc32c(&start)]).to_string();
                let _ =
                    fsetxattr(&self.file, MARK_ATTRIBUTE, value.as_bytes(), XattrFlags::empty());
            });
        }
    }

    pub fn clear_unfinished_mark(&self) {
        let _ = fremovexattr(&self.file, MARK_ATTRIBUTE);
    }

    /// Looks for the output of the run that has `recorded` this. It changes nothing if the file has
    /// none.
    pub fn find(&mut self, recorded: Printed, earlier: &Earlier) -> Result<(), Invalid> {
        let size = self.printed.offset;
        if size <= recorded.offset {
            return Ok(());
        }
        if !self.has_bytes_at(recorded.offset, recorded.bytes, recorded.checksum)? {
            return Err(mismatch_at(recorded.offset));
        }

        let mut printed = recorded;
        while let Some(part) = earlier.parts.get(&printed.tasks).filter(|part| part.is_settled)
            && self.has_task_output_at(printed.end_offset(), part)?
        {
            printed.add(part);
        }

        // A crash can tear the first output, and that of a failed task does not count as printed.
        let rest = printed.end_offset()..size;
        let mut later_parts = earlier.parts.range(printed.tasks..).map(|(_, part)| part);
        let begins_with_next = match later_parts.find(|part| part.bytes > 0) {
            Some(part) => {
                size - rest.start < part.bytes || self.has_task_output_at(rest.start, part)?
            }
            None => false,
        };

        if recorded.is_continued || printed.bytes > 0 || begins_with_next {
            self.printed = Printed { is_continued: true, ..printed };
            *self.unconfirmed.get_mut() = rest;
        }
        Ok(())
    }

    /// Returns how much of the next `output` the file has already. Fails if it has something else.
    pub fn confirm(&self, output: &Spool) -> Result<u64, Invalid> {
        let mut unconfirmed = self.unconfirmed.lock();
        let bytes = output.size().min(unconfirmed.end - unconfirmed.start);

        let mut start = Crc32cReader::new(output.read_from(0).take(bytes));
        io::copy(&mut start, &mut io::sink()).map_err(read_error)?;
        if !self.has_bytes_at(unconfirmed.start, bytes, start.crc32c())? {
            return Err(mismatch_at(unconfirmed.start));
        }

        unconfirmed.start += bytes;
        Ok(bytes)
    }

    /// Ends `inputs` with an error unless they begin with the blocks whose output the file has.
    pub fn check_inputs(&self, inputs: Inputs) -> Inputs {
        let Printed { tasks, inputs_checksum, .. } = self.printed;
        let other_data = || {
            Invalid::new("the output file has the results of other data")
                .hint("pass the data of the earlier run, or start over with > and --replace")
        };

        let mut count = 0;
        let mut checksum = 0;
        let check = move |input: Option<Result<Input, Invalid>>| match input {
            Some(Ok(input)) if count < tasks => {
                count += 1;
                checksum = chain_checksums(checksum, checksum_of(&input));
                let differs = count == tasks && checksum != inputs_checksum;
                Some(if differs { Err(other_data()) } else { Ok(input) })
            }
            None if count < tasks => Some(Err(other_data())),
            input => input,
        };
        let with_end = inputs.map(Some).chain(stream::iter([None]));
        with_end.map(check).filter_map(std::future::ready).boxed()
    }

    fn has_task_output_at(&self, at: u64, part: &TaskOutput) -> Result<bool, Invalid> {
        part.checksum.map_or(Ok(false), |checksum| self.has_bytes_at(at, part.bytes, checksum))
    }

    fn has_bytes_at(&self, at: u64, bytes: u64, checksum: u32) -> Result<bool, Invalid> {
        let end = at.saturating_add(bytes);
        if end > self.file.metadata().map_err(read_error)?.len() {
            return Ok(false);
        }

        let mut found = 0;
        for start in (at..end).step_by(CHUNK_BYTES as usize) {
            let chunk = read_range(&self.file, start..end.min(start + CHUNK_BYTES));
            found = crc32c_append(found, &chunk.map_err(read_error)?);
        }
        Ok(bytes == 0 || found == checksum)
    }
}

impl TaskOutput {
    pub(super) fn of(task: &FinishedCommand, has_returns: bool) -> Self {
        let output = task.output.as_ref();
        let has_files = has_returns || output.is_some_and(|output| output.kept.is_some());
        Self {
            bytes: output.map_or(0, |output| output.stdout.size()),
            checksum: output.and_then(|output| output.stdout_checksum),
            input_checksum: checksum_of(&task.input),
            is_settled: task.failure.is_none() && !has_files,
        }
    }
}

impl Printed {
    const fn end_offset(&self) -> u64 {
        self.offset + self.bytes
    }

    fn add(&mut self, part: &TaskOutput) {
        let checksum = part.checksum.unwrap_or_default();
        self.tasks += 1;
        self.bytes += part.bytes;
        self.checksum = crc32c_combine(self.checksum, checksum, part.bytes as usize);
        self.inputs_checksum = chain_checksums(self.inputs_checksum, part.input_checksum);
    }
}

fn checksum_of(input: &Input) -> u32 {
    input.iter().flatten().fold(0, |checksum, column| chain_checksums(checksum, crc32c(&column.0)))
}

fn chain_checksums(checksum: u32, next: u32) -> u32 {
    crc32c_append(checksum, &next.to_be_bytes())
}

fn read_error(error: io::Error) -> Invalid {
    Invalid::new("cannot compare the output file with the job's output").cause(error)
}

fn mismatch_at(offset: u64) -> Invalid {
    Invalid::new(format!("the output file differs from the job's output after {offset} bytes"))
        .cause("a block has failed there or prints something else each time, or it is another file")
        .hint(format!(
            "check the name of the file; if only this job writes to it, cut it with `truncate -s \
             {offset} FILE`, and repeat the command"
        ))
}
