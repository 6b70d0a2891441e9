//! Streams the lines or other records of a file or of standard input.

use std::io::{self, BufRead as _, BufReader, Read};

use tokio::sync::mpsc;

use super::BOM;
use super::file::is_utf16;
use crate::failure::Failure;

/// Maximum size of a record in bytes.
pub(crate) const RECORD_BYTES_MAX: usize = 1 << 20;
/// Maximum number of records in a batch.
const BATCH_MAX: usize = 1000;

/// What ends a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Separator {
    /// LF or CR LF. In a text that starts without any LF, also CR alone.
    Line,
    /// This byte, such as the zero of `find -print0`.
    Byte(u8),
}

/// Yields each record without its end, also the empty ones. Lines lose their byte order mark.
pub(crate) struct Records<R> {
    source: BufReader<R>,
    separator: Separator,
    /// The byte that ends a record.
    end: u8,
    /// The number of the last record, from 1.
    pub(crate) number: u64,
}

impl<R: Read> Records<R> {
    pub(crate) fn new(source: R, separator: Separator) -> Self {
        let end = if let Separator::Byte(end) = separator { end } else { b'\n' };
        Self { source: BufReader::with_capacity(256 << 10, source), separator, end, number: 0 }
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let is_line = self.separator == Separator::Line;
        if self.number == 0 {
            let start = self.source.fill_buf()?;
            if is_utf16(start) {
                return Err(io::Error::other("the text is UTF-16; save it as UTF-8"));
            }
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
            if self.number == 1 && record.starts_with(BOM.as_bytes()) {
                record.drain(..BOM.len());
            }
            if record.contains(&b'\n') {
                return Err(io::Error::other("the lines end with both CR and LF; use one of them"));
            }
        }
        Ok(Some(record))
    }

    /// Returns whether the next record needs no wait.
    fn has_buffered(&self) -> bool {
        self.source.buffer().contains(&self.end)
    }
}

impl<R: Read> Iterator for Records<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// Reads standard input on a thread, and yields its records in batches. A batch does not wait for
/// more input. Empty records and a byte order mark are dropped.
pub(crate) fn stdin_records(separator: Separator) -> mpsc::Receiver<Result<Vec<Vec<u8>>, Failure>> {
    let (sender, batches) = mpsc::channel(2);
    std::thread::spawn(move || {
        let read = read_batches(io::stdin().lock(), separator, |batch| {
            sender.blocking_send(Ok(batch)).is_ok()
        });
        if let Err(error) = read {
            // The command may have ended.
            let _ = sender
                .blocking_send(Err(Failure::usage("cannot read standard input").cause(error)));
        }
    });
    batches
}

/// Stops early if `emit` returns `false`.
fn read_batches(
    source: impl Read,
    separator: Separator,
    mut emit: impl FnMut(Vec<Vec<u8>>) -> bool,
) -> io::Result<()> {
    let mut records = Records::new(source, separator);
    let mut batch = Vec::new();
    while let Some(record) = records.read()? {
        batch.extend((!record.is_empty()).then_some(record));
        let is_due = batch.len() == BATCH_MAX || !records.has_buffered();
        if is_due && !batch.is_empty() && !emit(std::mem::take(&mut batch)) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(input: &[u8], separator: Separator) -> io::Result<Vec<String>> {
        let mut all = Vec::new();
        read_batches(input, separator, |batch| {
            all.extend(batch.iter().map(|it| String::from_utf8_lossy(it).into_owned()));
            true
        })?;
        Ok(all)
    }

    #[test]
    fn files_as_editors_save_them_give_the_same_records() {
        for input in ["a b\nc\n", "\u{feff}a b\r\n\r\nc", "\na b\n\n\nc\r\n\n", "a b\r\rc\n"] {
            assert_eq!(records(input.as_bytes(), Separator::Line).expect(input), ["a b", "c"]);
        }
        assert_eq!(records(b"a\r\n\0b\0", Separator::Byte(0)).expect("valid"), ["a\r\n", "b"]);
        for (input, cause) in
            [(&b"\xff\xfea\0\n\0"[..], "UTF-16"), (&vec![b'x'; 2 << 20], "line 1")]
        {
            assert!(
                records(input, Separator::Line).is_err_and(|it| it.to_string().contains(cause))
            );
        }
    }
}
