//! `--pipe` and `--pipepart`: each task gets a block of records on its standard input.
//!
//! The input of such a task has three columns: the source, the range of bytes, and a checksum by
//! which a second run notices other data.

use std::collections::HashSet;
use std::fs::{File, Metadata};
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use althing_process::blocking;
use althing_text::has_utf16_mark;
use crc32c::{crc32c, crc32c_append};
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;

use super::compression;
use super::cutter::{BlockLimit, Cutter, Records};
use super::window::BlockWindow;
use crate::host::feed::{BlockPart, BlockStream, read_range};
use crate::inputs::{Inputs, STDIN, from_channel};
use crate::protocol::AttemptError;
use crate::stored::{Input, Text};
use crate::{Invalid, Warn};

/// How long the end of a stream waits for a signal. Ctrl-C also ends the program that writes the
/// stream, and the run must not take the cut stream for whole: its last block would differ from
/// that of a second run.
const SIGNAL_WAIT_AT_END: Duration = Duration::from_millis(200);
const HEADER_BYTES_MAX: usize = 16 << 20;
const FINGERPRINT_BYTES_MAX: usize = 64 << 10;
/// The last bytes of a file tell one that has grown from one that is written anew.
const TAIL_BYTES: u64 = 4096;
/// The number of blocks that wait for their submission: of a stream, and of files.
const QUEUED_BLOCKS_MAX: (usize, usize) = (16, 1000);

/// How data is cut.
pub struct Splitting {
    pub records: Records,
    pub size: BlockSize,
    /// The number of first lines that each block repeats.
    pub header_lines: u64,
    /// Whether the data is read once from its start. Otherwise tasks read their parts of files.
    pub is_stream: bool,
    pub warn: Warn,
}

#[derive(Clone, Copy, Debug)]
pub enum BlockSize {
    /// A block ends with the record that reaches this size.
    Bytes(u64),
    Records(u64),
    /// The files give about this many blocks.
    Count(u64),
}

pub struct Blocks {
    splitting: Splitting,
    sources: Vec<Arc<InputData>>,
    pub(super) window: BlockWindow,
    /// The size for [`BlockSize::Count`]. A job keeps it, also if it continues on other machines.
    pub(super) share: OnceLock<u64>,
    large_record: Once,
}

struct InputData {
    path: PathBuf,
    file: Arc<File>,
    header: OnceLock<Vec<u8>>,
    /// What [`Blocks::fingerprint`] has read of a stream.
    start: OnceLock<Vec<u8>>,
    /// `None` for a stream.
    stamp: Option<FileSnapshot>,
}

/// A file as the run has found it.
struct FileSnapshot {
    found: Metadata,
    /// The metadata of a block device has no size, so it is stored apart.
    size: u64,
    tail: Vec<u8>,
}

type OnBlock<'a> = &'a dyn Fn(Range<u64>, u32) -> io::Result<()>;

impl Blocks {
    pub fn open(paths: Vec<PathBuf>, splitting: Splitting) -> Result<Self, Invalid> {
        if splitting.is_stream && paths.len() > 1 {
            return Err(
                Invalid::new("--pipe reads one stream").hint("write --pipepart, or `cat FILES |`")
            );
        }

        let sources =
            paths.into_iter().map(|path| InputData::open(path, splitting.is_stream).map(Arc::new));
        let sources = sources.collect::<Result<_, _>>()?;
        Ok(Self {
            splitting,
            sources,
            window: BlockWindow::default(),
            share: OnceLock::new(),
            large_record: Once::new(),
        })
    }

    /// Returns a checksum of how the data is cut, and of the versions of the files or the first
    /// record of the stream. It blocks until that has come.
    pub fn fingerprint(&self) -> Result<u32, Invalid> {
        let Splitting { records, size, header_lines, .. } = &self.splitting;
        // A count of blocks is left out, because it depends on the machines.
        let size = Some(size).filter(|size| !matches!(size, BlockSize::Count(_)));
        let mut checksum = crc32c(format!("{records:?} {size:?} {header_lines}").as_bytes());

        for source in &self.sources {
            let version = match &source.stamp {
                Some(stamp) => format!("{:?} {}", source.path, stamp.identity()).into_bytes(),
                None => source.read_start(&self.splitting).map_err(|error| {
                    Invalid::new(format!("cannot read {:?}", source.path)).cause(error)
                })?,
            };
            checksum = crc32c_append(checksum, &version);
        }
        Ok(checksum)
    }

    pub(super) const fn is_stream(&self) -> bool {
        self.splitting.is_stream
    }

    /// Starts to cut the data, and returns the inputs of the tasks. The blocks of a stream wait in
    /// files, except those of `finished` tasks. With `None`, none is kept.
    pub(super) fn start_cutting(self: Arc<Self>, finished: Option<HashSet<u64>>) -> Inputs {
        let (sender, receiver) =
            mpsc::channel(if self.is_stream() { QUEUED_BLOCKS_MAX.0 } else { QUEUED_BLOCKS_MAX.1 });
        std::thread::spawn(move || {
            for source in &self.sources {
                let emit = |Range { start, end }, checksum| {
                    self.warn_if_large(end - start);
                    let [range, checksum] = [format!("{start}-{end}"), format!("{checksum:08x}")];
                    let row = vec![
                        Text::of_path(&source.path),
                        Text(range.into()),
                        Text(checksum.into()),
                    ];
                    sender
                        .blocking_send(Ok(vec![row]))
                        .map_err(|_| io::ErrorKind::BrokenPipe.into())
                };

                let cut = match &source.stamp {
                    Some(stamp) => self.cut_file(source, stamp, &emit),
                    None => self.cut_stream(source, finished.as_ref(), &emit),
                };
                if let Err(error) = cut {
                    let message = format!("cannot split {:?}", source.path);
                    return drop(sender.blocking_send(Err(Invalid::new(message).cause(error))));
                }
            }
        });

        from_channel(receiver)
    }

    /// Returns the header and the block of a task.
    pub(super) fn stream_block(
        &self,
        index: u64,
        input: &Input,
    ) -> Result<BlockStream<'static>, AttemptError> {
        let gone = || {
            AttemptError::OfTask(
                "its block is gone; repeat the command with --resume-failed".into(),
            )
        };
        let (source, mut range) = self.locate_block(input).ok_or_else(gone)?;
        let header = source.header.get().ok_or_else(gone)?.clone();

        let mut file = source.file.clone();
        if self.is_stream() {
            let (kept, size) = self.window.open(index).map_err(|_| gone())?;
            file = Arc::new(kept);
            range = 0..size;
        }

        let header = (!header.is_empty()).then_some(Some(BlockPart::Bytes(header)));
        // The last step checks the file once more, before the command sees the end of its input.
        let steps =
            stream::iter(header.into_iter().chain([Some(BlockPart::OfFile(file, range)), None]));

        let check = move |part| {
            let source = source.clone();
            blocking(move || {
                let failed = |error| {
                    AttemptError::OfSubmitter(format!("cannot read {:?}: {error}", source.path))
                };
                source.require_unchanged().map_err(failed).map(|()| part).transpose()
            })
        };
        Ok(steps.filter_map(check).boxed())
    }

    fn locate_block(&self, input: &Input) -> Option<(Arc<InputData>, Range<u64>)> {
        let [path, range, _] = &input.first()?[..] else { return None };
        let source = self.sources.iter().find(|source| source.path == path.as_path())?;
        let (start, end) = str::from_utf8(&range.0).ok()?.split_once('-')?;
        Some((source.clone(), start.parse().ok()?..end.parse().ok()?))
    }

    fn cut_stream(
        &self,
        source: &InputData,
        finished: Option<&HashSet<u64>>,
        emit: OnBlock<'_>,
    ) -> io::Result<()> {
        let start = source.start.get().map_or(&[][..], Vec::as_slice);
        let mut cutter = Cutter::new(start.chain(&*source.file));
        let mut compression = self.check_encoding(cutter.peek()?)?;
        let header = self.read_header(source, &mut cutter)?;

        let mut start = header.len() as u64;
        for index in 0.. {
            let is_wanted = finished.is_some_and(|finished| !finished.contains(&index));
            let file = is_wanted.then(|| self.window.wait_and_create_block(index)).transpose()?;

            let mut checksum = crc32c(header);
            let mut size = 0;
            cutter.next_block(&self.splitting.records, self.block_limit(), |part| {
                file.iter().try_for_each(|file| self.window.write(file, part, size))?;
                checksum = crc32c_append(checksum, part);
                size += part.len() as u64;
                Ok(())
            })?;

            if cutter.has_ended() {
                std::thread::sleep(SIGNAL_WAIT_AT_END);
            }
            if size == 0 {
                break;
            }

            // This is only a warning, because a command such as `cat` or `wc -c` gets the right
            // result from any parts.
            if let Some(fault) = compression.take() {
                (self.splitting.warn)(&fault);
            }
            file.inspect(|_| self.window.add(index, size));
            emit(start..start + size, checksum)?;

            if cutter.has_ended() {
                break;
            }
            start += size;
        }
        Ok(())
    }

    fn cut_file(
        &self,
        source: &InputData,
        stamp: &FileSnapshot,
        emit: OnBlock<'_>,
    ) -> io::Result<()> {
        let records = &self.splitting.records;
        let from = |at: u64| {
            (&*source.file).seek(SeekFrom::Start(at)).map(|_| (&*source.file).take(stamp.size - at))
        };
        let mut cutter = Cutter::new(from(0)?);
        let mut compression = self.check_encoding(cutter.peek()?)?;
        let header = self.read_header(source, &mut cutter)?;

        let identity = stamp.identity();
        let mut start = header.len() as u64;
        while start < stamp.size {
            let mut end = start;
            let mut fill = self.block_limit();
            if let BlockLimit::Bytes(least) = fill
                && !records.need_full_scan()
            {
                let skipped =
                    least.saturating_sub(records.end.len() as u64 + 1).min(stamp.size - start);
                end += skipped;
                fill = BlockLimit::Bytes(least - skipped);
                cutter = Cutter::new(from(end)?);
            }

            end += cutter.next_block(records, fill, |_| Ok(()))?;
            source.require_unchanged()?;
            if end == start {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            match compression.take() {
                Some(fault) if end < stamp.size => return Err(io::Error::other(fault)),
                Some(fault) => (self.splitting.warn)(&fault),
                None => {}
            }

            emit(start..end, crc32c(identity.as_bytes()))?;
            start = end;
        }
        Ok(())
    }

    /// Fails if the records cannot be found in data with this `start`. Returns what to say if it is
    /// compressed.
    fn check_encoding(&self, start: &[u8]) -> io::Result<Option<String>> {
        let records = &self.splitting.records;
        let has_marks = !records.end.is_empty() || !records.start.is_empty();
        match compression::format_by_magic_bytes(start).filter(|_| has_marks) {
            Some(format) => Ok(Some(format!(
                "the data is compressed with {format}, so its blocks have no records; unpack it \
                 into --pipe, as in `zcat FILE |`, or pass --recend '' to cut at any byte"
            ))),
            None if records.end == b"\n" && has_utf16_mark(start) => {
                Err(io::Error::other("the text is UTF-16; save it as UTF-8"))
            }
            None => Ok(None),
        }
    }

    fn read_header<'a>(
        &self,
        source: &'a InputData,
        cutter: &mut Cutter<impl Read>,
    ) -> io::Result<&'a [u8]> {
        let Splitting { records, header_lines, .. } = &self.splitting;
        let lines =
            Records { end: "\n".into(), start: Vec::new(), group: 1, is_csv: records.is_csv };

        let mut header = Vec::new();
        if *header_lines > 0 {
            cutter.next_block(&lines, BlockLimit::Records(*header_lines), |part| {
                header.extend(part);
                let is_whole = header.len() <= HEADER_BYTES_MAX;
                is_whole.then_some(()).ok_or_else(|| io::Error::other("its header exceeds 16 MiB"))
            })?;
        }

        if header.last().is_some_and(|last| *last != b'\n') {
            return Err(io::Error::other(
                "all of it is the header; its lines must end with LF or CR LF",
            ));
        }
        Ok(source.header.get_or_init(|| header))
    }

    pub(super) fn block_limit(&self) -> BlockLimit {
        let sizes = self.sources.iter().flat_map(|source| &source.stamp).map(|stamp| stamp.size);
        match self.splitting.size {
            BlockSize::Bytes(bytes) => BlockLimit::Bytes(bytes),
            BlockSize::Records(count) => BlockLimit::Records(count),
            BlockSize::Count(count) => BlockLimit::Bytes(
                *self.share.get_or_init(|| sizes.sum::<u64>().div_ceil(count).max(1)),
            ),
        }
    }

    fn warn_if_large(&self, size: u64) {
        if matches!(self.splitting.size, BlockSize::Bytes(least) if size / 2 >= least) {
            let text =
                "a record is larger than --block, and stays whole; check --recend if that is wrong";
            self.large_record.call_once(|| (self.splitting.warn)(text));
        }
    }
}

impl InputData {
    fn open(path: PathBuf, is_stream: bool) -> Result<Self, Invalid> {
        let file = if path == std::path::Path::new(STDIN) {
            io::stdin().as_fd().try_clone_to_owned().map(File::from)
        } else {
            File::open(&path)
        };
        let file =
            file.map_err(|error| Invalid::new(format!("cannot read {path:?}")).cause(error))?;

        let stamp = (!is_stream).then(|| FileSnapshot::of(&file)).transpose().map_err(|error| {
            Invalid::new(format!("--pipepart cannot read parts of {path:?}"))
                .cause(error)
                .hint("name a file with -a, or write --pipe")
        })?;

        Ok(Self {
            path,
            file: Arc::new(file),
            header: OnceLock::new(),
            start: OnceLock::new(),
            stamp,
        })
    }

    /// Returns the header and the first record, or their start.
    fn read_start(&self, splitting: &Splitting) -> io::Result<Vec<u8>> {
        let end = splitting.records.end.last().copied().unwrap_or(b'\n');
        let mut reader = BufReader::with_capacity(FINGERPRINT_BYTES_MAX, &*self.file);

        let mut first = Vec::new();
        let mut limited = (&mut reader).take(FINGERPRINT_BYTES_MAX as u64);
        for _ in 0..=splitting.header_lines {
            if limited.read_until(end, &mut first)? == 0 {
                break;
            }
        }

        self.start.get_or_init(|| [&first, reader.buffer()].concat());
        Ok(first)
    }

    /// Fails if the file has changed. It may have grown, as a log does.
    fn require_unchanged(&self) -> io::Result<()> {
        let Some(FileSnapshot { found, size, tail }) = &self.stamp else { return Ok(()) };
        let now = self.file.metadata()?;
        let is_same = now.len() == found.len() && now.modified()? == found.modified()?;
        if is_same || now.len() > *size && read_tail(&self.file, *size)? == *tail {
            return Ok(());
        }
        Err(io::Error::other("it has changed during the job, which needs --replace now"))
    }
}

impl FileSnapshot {
    fn identity(&self) -> String {
        format!("{} {}.{}", self.size, self.found.mtime(), self.found.mtime_nsec())
    }

    fn of(mut file: &File) -> io::Result<Self> {
        let found = file.metadata()?;
        let size = if found.is_file() { found.len() } else { file.seek(SeekFrom::End(0))? };
        // The files of /proc have no size, and yet content.
        if size == 0 && (!found.is_file() || file.read_at(&mut [0], 0)? > 0) {
            return Err(io::Error::other("it has no size"));
        }
        Ok(Self { found, size, tail: read_tail(file, size)? })
    }
}

fn read_tail(file: &File, size: u64) -> io::Result<Vec<u8>> {
    read_range(file, size.saturating_sub(TAIL_BYTES)..size)
}
