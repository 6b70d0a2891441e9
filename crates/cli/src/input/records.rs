//! Streams the records of standard input in batches.

use std::io::{self, Read};

use althing_text::{Records, Separator};
use tokio::sync::mpsc;

use crate::failure::Failure;

/// Maximum number of records in a batch.
const BATCH_MAX: usize = 1000;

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
    while let Some(record) = records.next().transpose()? {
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
        for input in [
            "a b\nc\n",
            "\u{feff}a b\r\n\r\nc",
            "\na b\n\n\nc\r\n\n",
            "a b\r\rc\n",
            "a b\n\u{feff}c",
        ] {
            assert_eq!(records(input.as_bytes(), Separator::Line).expect(input), ["a b", "c"]);
        }
        assert_eq!(records(b"a\r\n\0b\0", Separator::Byte(0)).expect("valid"), ["a\r\n", "b"]);
        let too_long = records(&vec![b'x'; 2 << 20], Separator::Line);
        assert!(too_long.is_err_and(|it| it.to_string().contains("line 1")));
    }

    #[test]
    fn utf16_with_a_mark_is_text() {
        for text in ["\u{feff}é b\r\n中\r\n", "\u{feff}é b\r中"] {
            for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
                let input = Vec::from_iter(text.encode_utf16().flat_map(bytes_of));
                assert_eq!(records(&input, Separator::Line).expect(text), ["é b", "中"]);
            }
        }
    }

    #[test]
    fn utf16_with_an_appended_line_of_bytes_is_refused() {
        for appended in ["c.txt\n", "cd.txt\n", "c"] {
            let input = [b"\xff\xfea\0\n\0", appended.as_bytes()].concat();
            let mut lines = Records::new(&input[..], Separator::Line);
            assert_eq!(lines.next().and_then(Result::ok), Some(b"a".into()));
            assert!(lines.next().expect("an error").is_err(), "{appended}");
        }
    }

    #[test]
    fn a_short_first_line_does_not_wait_for_the_next() {
        let (source, mut writer) = io::pipe().expect("a pipe");
        io::Write::write_all(&mut writer, b"a\n").expect("it has room");
        let first = Records::new(source, Separator::Line).next().expect("a line");
        assert_eq!(first.expect("it is readable"), b"a");
    }
}
