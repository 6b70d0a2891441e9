//! The standard input of a command that gets a block.

use std::fs::File;
use std::io::{self, PipeWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use althing_process::blocking;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;

use crate::link::wire::{self, CHUNK_BYTES, WireWriter};
use crate::protocol::AttemptError;

pub(crate) type BlockStream<'a> = BoxStream<'a, Result<BlockPart, AttemptError>>;

/// A piece of a block: bytes in memory, or a range of a file.
pub(crate) enum BlockPart {
    Bytes(Vec<u8>),
    OfFile(Arc<File>, Range<u64>),
}

/// Closes the pipe only after the whole feed, so that a command never takes a part for all of it.
pub(super) async fn write_feed(
    input: &mut Option<(&mut BlockStream<'_>, Arc<PipeWriter>)>,
) -> Result<(), AttemptError> {
    let Some((feed, pipe)) = input else { return Ok(()) };
    while let Some(part) = feed.try_next().await? {
        let pipe = pipe.clone();
        // This process also holds the reading end, so the write does not fail if the command exits
        // without reading all.
        blocking(move || part.write_to(&pipe)).await?;
    }
    *input = None;
    Ok(())
}

/// An empty payload ends a block.
pub(crate) async fn send(
    mut feed: BlockStream<'_>,
    to: &mut impl WireWriter,
) -> Result<(), AttemptError> {
    while let Some(part) = feed.try_next().await? {
        match part {
            BlockPart::Bytes(bytes) => wire::send_with_payload(to, (), &bytes).await?,
            BlockPart::OfFile(file, range) => {
                for chunk in chunks(range) {
                    let file = file.clone();
                    let bytes =
                        blocking(move || read_range(&file, chunk)).await.map_err(read_error)?;
                    wire::send_with_payload(to, (), &bytes).await?;
                }
            }
        }
    }
    Ok(wire::send(to, ()).await?)
}

pub(super) fn receive(from: &mut impl wire::WireReader) -> BlockStream<'_> {
    Box::pin(futures_util::stream::try_unfold(from, |from| async move {
        let ((), bytes) = wire::receive_with_payload(from).await?;
        Ok((!bytes.is_empty()).then_some((BlockPart::Bytes(bytes), from)))
    }))
}

pub(crate) fn read_range(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
}

impl BlockPart {
    fn write_to(self, pipe: &PipeWriter) -> Result<(), AttemptError> {
        let write = |bytes: Vec<u8>| {
            (&mut &*pipe)
                .write_all(&bytes)
                .map_err(|error| AttemptError::OfMachine(error.to_string()))
        };
        match self {
            Self::Bytes(bytes) => write(bytes),
            Self::OfFile(file, range) => {
                let rest =
                    range.start + althing_os::disk::splice(&file, range.clone(), pipe)..range.end;
                chunks(rest)
                    .try_for_each(|chunk| write(read_range(&file, chunk).map_err(read_error)?))
            }
        }
    }
}

pub(crate) fn chunks(Range { start, end }: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    (start..end).step_by(CHUNK_BYTES).map(move |at| at..end.min(at + CHUNK_BYTES as u64))
}

fn read_error(error: io::Error) -> AttemptError {
    AttemptError::OfSubmitter(format!("cannot read a block, as when its file has shrunk: {error}"))
}
