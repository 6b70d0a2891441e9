//! Streams the lines or other records of a text, as editors save it.

use std::io::{self, BufRead as _, BufReader, Read};

use crate::encoding::{BUFFER_BYTES, Decoded, MARK};

/// Maximum size of a record in bytes.
pub const RECORD_BYTES_MAX: usize = 1 << 20;

/// What ends a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Separator {
    /// LF or CR LF. In a text that starts without any LF, also CR alone.
    Line,
    /// This byte, such as the zero of `find -print0`.
    Byte(u8),
}

/// Yields each record of a [`Decoded`] text without its end, also the empty ones.
#[derive(Debug)]
pub struct Records<R> {
    source: BufReader<Decoded<R>>,
    separator: Separator,
    /// The byte that ends a record.
    end: u8,
    /// The number of the last record, from 1.
    number: u64,
}

impl<R: Read> Records<R> {
    /// Reads `source` through a buffer.
    pub fn new(source: R, separator: Separator) -> Self {
        let end = if let Separator::Byte(end) = separator { end } else { b'\n' };
        let source = BufReader::with_capacity(BUFFER_BYTES, Decoded::new(source));
        Self { source, separator, end, number: 0 }
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let is_line = self.separator == Separator::Line;
        if self.number == 0 {
            let start = self.source.fill_buf()?;
            // The end can be the start of CR LF, or an LF that an editor has added.
            let lines = start.trim_ascii_end();
            if is_line && lines.contains(&b'\r') && !lines.contains(&b'\n') {
                self.end = b'\r';
            }
        }
        self.number += 1;
        let mut record = Vec::new();
        let limit = RECORD_BYTES_MAX as u64 + 1;
        match self.source.by_ref().take(limit).read_until(self.end, &mut record)? {
            0 => return Ok(None),
            1..=RECORD_BYTES_MAX => {}
            _ => {
                return Err(io::Error::other(format!("line {} is larger than 1 MiB", self.number)));
            }
        }
        record.pop_if(|last| *last == self.end);
        if is_line {
            record.pop_if(|last| matches!(last, b'\r' | b'\n'));
            if record.starts_with(MARK.as_bytes()) {
                record.drain(..MARK.len());
            }
            if record.contains(&b'\n') {
                return Err(io::Error::other("the lines end with both CR and LF; use one of them"));
            }
        }
        Ok(Some(record))
    }

    /// Returns whether the next record needs no wait.
    pub fn has_buffered(&self) -> bool {
        self.source.buffer().contains(&self.end)
    }
}

impl<R: Read> Iterator for Records<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
