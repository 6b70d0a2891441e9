//! Streams the lines or NUL-separated records of standard input.

use std::io::{self, BufRead as _, BufReader, Read};

use tokio::sync::mpsc;

use super::file::is_utf16;
use crate::failure::Failure;

/// Maximum size of a record in bytes.
const RECORD_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of records in a batch.
const BATCH_MAX: usize = 1000;

/// What ends a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Separator {
    /// A line feed, with or without a carriage return.
    Line,
    /// A zero byte, as `find -print0` writes it.
    Nul,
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
    let end = if separator == Separator::Line { b'\n' } else { 0 };
    let (mut source, mut batch) = (BufReader::with_capacity(256 << 10, source), Vec::new());
    if is_utf16(source.fill_buf()?) {
        return Err(io::Error::other("the text is UTF-16; save it as UTF-8"));
    }
    for number in 1_u64.. {
        let mut record = Vec::new();
        let size = source.by_ref().take(RECORD_BYTES_MAX + 1).read_until(end, &mut record)?;
        if size as u64 > RECORD_BYTES_MAX {
            return Err(io::Error::other(format!("line {number} is larger than 1 MiB")));
        }
        record.pop_if(|last| *last == end);
        if separator == Separator::Line {
            record.pop_if(|last| *last == b'\r');
            if number == 1 && record.starts_with("\u{feff}".as_bytes()) {
                record.drain(..3);
            }
        }
        batch.extend((!record.is_empty()).then_some(record));
        let is_due = batch.len() == BATCH_MAX || !source.buffer().contains(&end);
        if is_due && !batch.is_empty() && !emit(std::mem::take(&mut batch)) || size == 0 {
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
        for input in ["a b\nc\n", "\u{feff}a b\r\n\r\nc", "\na b\n\n\nc\r\n\n"] {
            assert_eq!(records(input.as_bytes(), Separator::Line).expect(input), ["a b", "c"]);
        }
        assert_eq!(records(b"a\r\n\0b\0", Separator::Nul).expect("valid"), ["a\r\n", "b"]);
        for (input, cause) in
            [(&b"\xff\xfea\0\n\0"[..], "UTF-16"), (&vec![b'x'; 2 << 20], "line 1")]
        {
            assert!(
                records(input, Separator::Line).is_err_and(|it| it.to_string().contains(cause))
            );
        }
    }
}
