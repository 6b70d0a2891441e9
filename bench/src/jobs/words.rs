//! Word count: a generated text, its parts, and the count of one process to compare with.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::ops::Range;
use std::path::Path;

use super::worker::{Input, Output};

/// Size of one task's part in bytes.
const PART_BYTES: u64 = 10_000_000;
/// Maximum size of a word in bytes.
const WORD_BYTES_MAX: u64 = 64;
const VOCABULARY: f64 = 5000.0;

/// Writes at least `size` bytes of words whose frequencies follow Zipf's law. Returns the size.
pub(super) fn generate(path: &Path, size: u64) -> io::Result<u64> {
    let words: Vec<String> =
        (0..VOCABULARY as u64).map(|rank| format!("w{:x}", rank * rank * 7919)).collect();
    let mut file = BufWriter::with_capacity(1 << 20, File::create(path)?);
    let mut written = 0;
    while written < size {
        for end in *b"           \n" {
            let word = &words[VOCABULARY.powf(rand::random()) as usize - 1];
            file.write_all(word.as_bytes())?;
            file.write_all(&[end])?;
            written += word.len() as u64 + 1;
        }
    }
    file.flush().map(|()| written)
}

/// Cuts a file into tasks. The cuts fall anywhere, also inside words.
pub(super) fn parts(path: &Path, size: u64) -> impl Iterator<Item = Input> {
    let part = move |start: u64| Input::Count(path.to_owned(), start..size.min(start + PART_BYTES));
    (0..size).step_by(PART_BYTES as usize).map(part)
}

/// Counts the words that start in `bytes`.
pub(super) fn count_part(path: &Path, bytes: Range<u64>) -> io::Result<Output> {
    // The byte before the part shows whether its first word belongs to the previous part.
    let mut file = File::open(path)?;
    let first = bytes.start.saturating_sub(1);
    let mut text = Vec::new();
    file.seek(io::SeekFrom::Start(first))?;
    file.take(bytes.end - first + WORD_BYTES_MAX).read_to_end(&mut text)?;
    let mut counts = HashMap::<&[u8], u64>::new();
    let mut offset = first;
    for word in text.split(u8::is_ascii_whitespace) {
        if !word.is_empty() && bytes.contains(&offset) {
            *counts.entry(word).or_default() += 1;
        }
        offset += word.len() as u64 + 1;
    }
    Ok(counts
        .into_iter()
        .map(|(word, count)| (String::from_utf8_lossy(word).into(), count))
        .collect())
}

/// Counts line by line, without parts.
pub(super) fn count_whole(path: &Path) -> io::Result<Output> {
    let mut counts = HashMap::<String, u64>::new();
    for line in BufReader::with_capacity(1 << 20, File::open(path)?).lines() {
        for word in line?.split_ascii_whitespace() {
            match counts.get_mut(word) {
                Some(count) => *count += 1,
                None => drop(counts.insert(word.to_owned(), 1)),
            }
        }
    }
    Ok(counts.into_iter().collect())
}

pub(super) fn merge(total: &mut Output, part: Output) {
    for (word, count) in part {
        *total.entry(word).or_default() += count;
    }
}
