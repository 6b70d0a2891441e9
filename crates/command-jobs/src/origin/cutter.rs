//! Finds the ends of blocks in a stream of records, with a buffer of fixed size.

use std::io::{self, Read};

use memchr::memmem;

const BUFFER_BYTES: usize = 64 << 10;

/// Where a stream may be cut: between an `end` and a `start`.
#[derive(Clone, Debug)]
pub struct Records {
    pub end: Vec<u8>,
    pub start: Vec<u8>,
    /// This many belong together, as the four lines of a read in FASTQ do.
    pub group: u64,
    /// Whether no record ends inside of double quotes.
    pub is_csv: bool,
}

/// When a block is full.
#[derive(Clone, Copy)]
pub(super) enum BlockLimit {
    Bytes(u64),
    Records(u64),
}

pub(super) struct Cutter<R> {
    source: R,
    buffer: Vec<u8>,
    /// The position in the buffer of the first byte that no block has yet.
    at: usize,
    has_ended: bool,
}

impl Records {
    /// Returns whether the end of a record depends on all that comes before it.
    pub(super) const fn need_full_scan(&self) -> bool {
        self.group > 1 || self.is_csv
    }
}

impl<R: Read> Cutter<R> {
    pub(super) const fn new(source: R) -> Self {
        Self { source, buffer: Vec::new(), at: 0, has_ended: false }
    }

    /// Returns the first bytes, and keeps them for the first block.
    pub(super) fn peek(&mut self) -> io::Result<&[u8]> {
        self.read_more().map(|()| &self.buffer[..])
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Passes the next block to `sink` in parts, and returns its size. That is zero at the end.
    pub(super) fn next_block(
        &mut self,
        records: &Records,
        fill: BlockLimit,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<u64> {
        let separator = [&records.end[..], &records.start].concat();
        let mut search = BlockEndSearch {
            records,
            separator,
            fill,
            size: 0,
            count: 0,
            place: CsvPosition::ColumnStart,
        };

        loop {
            let unread = &self.buffer[self.at..];
            let (length, is_full) = search.advance(unread);
            let length = if self.has_ended && !is_full { unread.len() } else { length };
            sink(&unread[..length])?;
            self.at += length;
            search.size += length as u64;

            if is_full || self.has_ended {
                return Ok(search.size);
            }
            self.read_more()?;
        }
    }

    fn read_more(&mut self) -> io::Result<()> {
        let kept = self.buffer.len() - self.at;
        self.buffer.copy_within(std::mem::take(&mut self.at).., 0);
        self.buffer.resize(kept + BUFFER_BYTES, 0);
        let count = self.source.read(&mut self.buffer[kept..])?;
        self.buffer.truncate(kept + count);
        self.has_ended = count == 0;
        Ok(())
    }
}

/// The search for the end of one block.
struct BlockEndSearch<'a> {
    records: &'a Records,
    separator: Vec<u8>,
    fill: BlockLimit,
    /// The bytes and separators that the block has so far.
    size: u64,
    count: u64,
    place: CsvPosition,
}

/// Where a reader of CSV is. A quote inside of a column, as in `5" disk`, is an ordinary character.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CsvPosition {
    ColumnStart,
    Unquoted,
    Quoted,
}

impl CsvPosition {
    const fn after(self, byte: &u8) -> Self {
        match (self, byte) {
            // A second quote opens the column again.
            (Self::Quoted, b'"') => Self::ColumnStart,
            (Self::Quoted, _) | (Self::ColumnStart, b'"') => Self::Quoted,
            // A space and the bytes of a byte order mark can stand before a quote.
            (_, b' ' | 0xEF | 0xBB | 0xBF) => self,
            (_, b',' | b';' | b'\t' | b'|' | b'\n' | b'\r' | 0) => Self::ColumnStart,
            _ => Self::Unquoted,
        }
    }
}

impl BlockEndSearch<'_> {
    /// Returns how many of these bytes belong to the block for certain, and whether they end it.
    fn advance(&mut self, bytes: &[u8]) -> (usize, bool) {
        let Records { end, group, is_csv, .. } = self.records;
        let skipped = match self.fill {
            BlockLimit::Bytes(least) if *group == 1 => {
                least.saturating_sub(self.size + end.len() as u64)
            }
            _ => 0,
        };
        let skipped = skipped.min(bytes.len() as u64) as usize;

        let after = |place, part: &[u8]| {
            if *is_csv { part.iter().fold(place, CsvPosition::after) } else { place }
        };

        let mut passed = 0;
        for found in memmem::find_iter(&bytes[skipped..], &self.separator).map(|at| skipped + at) {
            let cut = found + end.len();
            let size = self.size + cut as u64;
            self.place = after(self.place, &bytes[passed..cut]);
            if size > 0 && self.place != CsvPosition::Quoted {
                self.count += 1;
                let is_full = match self.fill {
                    BlockLimit::Bytes(least) => size >= least,
                    BlockLimit::Records(count) => self.count / group >= count,
                };
                if is_full && self.count.is_multiple_of(*group) {
                    return (cut, true);
                }
            }

            passed = found + self.separator.len();
            self.place = after(self.place, &bytes[cut..passed]);
        }

        // The last bytes can be the start of a separator.
        let certain =
            bytes.len().saturating_sub(self.separator.len().saturating_sub(1)).max(passed);
        self.place = after(self.place, &bytes[passed..certain]);
        (certain, false)
    }
}

#[test]
fn blocks_do_not_depend_on_how_the_bytes_arrive() {
    for (end, start, group, fill, expected) in [
        ("\n", "", 1, BlockLimit::Bytes(4), "a\nb\n|a long one\n|c\ndd\n|e"),
        ("\n", "", 2, BlockLimit::Bytes(5), "a\nb\nc\nd\n|e\nf\n"),
        ("\n", "", 1, BlockLimit::Records(1), "a,\"b\n\"\"c\"\n|d\n"),
        ("\n", "", 1, BlockLimit::Records(1), "a,5\" x\n|b; \"p\nq\"\n|c\n"),
        ("\n", ">", 1, BlockLimit::Bytes(1), ">a>b\nAC\n|>c\nG\nT\n"),
        ("", "<r>", 1, BlockLimit::Records(2), "<r>1<r>2|<r>3<r>4|<r>5<r"),
        ("", "", 1, BlockLimit::Bytes(3), "abc|def|g"),
    ] {
        let records = Records { end: end.into(), start: start.into(), group, is_csv: true };
        let text = expected.replace('|', "").into_bytes();
        for (first, second) in (0..text.len()).map(|at| text.split_at(at)) {
            let mut cutter = Cutter::new(first.chain(second));
            let mut blocks = Vec::new();
            while cutter
                .next_block(&records, fill, |bytes| io::Write::write_all(&mut blocks, bytes))
                .expect("memory")
                > 0
            {
                blocks.push(b'|');
            }
            assert_eq!(String::from_utf8_lossy(&blocks), format!("{expected}|"));
        }
    }
}
