//! Keeps the output of a running command, and stores it.

use std::io::{self, Read as _};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use althing_text::format_size;
use tokio::sync::Notify;

use crate::protocol::OutputLimits;
use crate::spool::Spool;
use crate::stored::{CommandJob, Stream, Text};

/// How many 1,024ths of a result standard output and standard error may take inline. Both still fit
/// as base64.
const INLINE_FRACTIONS_OF_1024: [u64; 2] = [700, 32];
/// The room that a cut standard error leaves for the mark and for its end.
const TRUNCATION_RESERVE_BYTES: u64 = 64 << 10;

/// Both streams of one run of a command.
pub(crate) struct OutputRecording {
    limits: OutputLimits,
    folder: PathBuf,
    stdout: Spool,
    stdout_checksum: AtomicU32,
    stderr: Spool,
    /// The number of bytes at the end of standard error that are not in the spool.
    cut: AtomicU64,
    fault: OnceLock<RecordingError>,
    failed: Notify,
}

/// Why an output is incomplete.
#[derive(Clone)]
pub(crate) enum RecordingError {
    OfTask(String),
    OfMachine(String),
}

impl OutputRecording {
    pub(crate) fn new(limits: OutputLimits, folder: PathBuf) -> Self {
        Self {
            limits,
            stdout: Spool::in_folder(&folder),
            stdout_checksum: AtomicU32::new(0),
            stderr: Spool::in_folder(&folder),
            folder,
            cut: AtomicU64::new(0),
            fault: OnceLock::new(),
            failed: Notify::new(),
        }
    }

    pub(crate) fn spools(&self) -> [Spool; 2] {
        [self.stdout.clone(), self.stderr.clone()]
    }

    pub(crate) fn stdout_checksum(&self) -> u32 {
        self.stdout_checksum.load(Ordering::Relaxed)
    }

    pub(crate) fn add_stdout(&self, bytes: &[u8]) {
        let checksum = crc32c::crc32c_append(self.stdout_checksum(), bytes);
        self.stdout_checksum.store(checksum, Ordering::Relaxed);

        let limit = self.limits.attachment_bytes;
        match self.stdout.size() + bytes.len() as u64 {
            size if size <= limit => self.append(&self.stdout, bytes),
            _ => self.fail(RecordingError::OfTask(format!(
                "the output exceeds {}; write it to a file",
                format_size(limit)
            ))),
        }
    }

    pub(crate) fn add_stderr(&self, bytes: &[u8]) {
        let room = (self.limits.attachment_bytes - TRUNCATION_RESERVE_BYTES)
            .saturating_sub(self.stderr.size());
        let (kept, cut) = bytes.split_at(bytes.len().min(room as usize));
        self.append(&self.stderr, kept);
        self.cut.fetch_add(cut.len() as u64, Ordering::Relaxed);
    }

    /// Adds to the stream with this number what the recording of another machine has kept.
    pub(crate) fn add_remote_output(
        &self,
        stream: usize,
        bytes: &[u8],
    ) -> Result<(), RecordingError> {
        match stream {
            0 => self.add_stdout(bytes),
            _ if self.stderr.size() < self.limits.attachment_bytes => {
                self.append(&self.stderr, bytes)
            }
            _ => {}
        }
        self.fault.get().cloned().map_or(Ok(()), Err)
    }

    /// Resolves when the output cannot be kept.
    pub(crate) async fn failed(&self) {
        self.failed.notified().await;
    }

    /// Ends a cut standard error with a mark and its `tail`. Fails if other output is missing.
    pub(crate) fn append_stderr_tail(&self, tail: &[u8]) -> Result<(), RecordingError> {
        let cut = self.cut.load(Ordering::Relaxed);
        if let missing @ 1.. = cut.saturating_sub(tail.len() as u64) {
            let mark = format!("\n[althing: {missing} bytes of standard error are cut here]\n");
            self.append(&self.stderr, mark.as_bytes());
        }
        self.append(&self.stderr, &tail[tail.len().saturating_sub(cut as usize)..]);
        self.fault.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns standard output and standard error as a result holds them, beside `other_bytes`.
    /// `diverts` gets each with its number, and says whether it takes it in place of the engine.
    pub(crate) async fn store(
        self,
        job: &CommandJob,
        is_whole: bool,
        other_bytes: usize,
        diverts: impl Fn(usize, &Spool) -> bool,
    ) -> io::Result<[Stream; 2]> {
        // An incomplete standard output is dropped, so that nobody takes its start for all of it.
        let stdout = if is_whole { self.stdout } else { Spool::default() };
        let room = self.limits.json_bytes.saturating_sub(other_bytes) as u64;

        let mut streams = <[Stream; 2]>::default();
        for (number, spool) in [stdout, self.stderr].into_iter().enumerate() {
            let mut content = spool.read_from(0);
            let size = spool.size();
            streams[number] = if diverts(number, &spool) {
                Stream::Passed { passed_bytes: size }
            } else if size > room * INLINE_FRACTIONS_OF_1024[number] / 1024 {
                Stream::Attached(job.attach(content, size).await.map_err(io::Error::other)?)
            } else {
                let mut bytes = Vec::with_capacity(size as usize);
                content.read_to_end(&mut bytes)?;
                Stream::Inline(Text(bytes))
            };
        }
        Ok(streams)
    }

    fn append(&self, spool: &Spool, bytes: &[u8]) {
        if self.fault.get().is_none()
            && !bytes.is_empty()
            && let Err(error) = spool.append(bytes)
        {
            self.fail(RecordingError::OfMachine(format!(
                "cannot keep the output in {} (TMPDIR): {error}",
                self.folder.display()
            )));
        }
    }

    fn fail(&self, fault: RecordingError) {
        if self.fault.set(fault).is_ok() {
            self.failed.notify_one();
        }
    }
}
