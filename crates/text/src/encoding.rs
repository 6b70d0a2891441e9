//! Turns the bytes of a file into UTF-8. Only a byte order mark names another encoding.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

pub(crate) const BUFFER_BYTES: usize = 256 << 10;
/// The byte order mark. Each part of concatenated files can start with one.
pub const MARK: &str = "\u{feff}";

/// Reads a text without its byte order mark, and UTF-16 as UTF-8. Other bytes pass unchanged.
///
/// `encoding_rs_io` would accept invalid UTF-16, and hold back a pipe's short first line.
pub struct Decoded<R> {
    source: BufReader<R>,
    state: State,
}

enum State {
    Unread,
    Plain,
    Utf16(Utf16),
}

struct Utf16 {
    decoder: Decoder,
    unread: VecDeque<u8>,
    /// Whether the latest byte is an LF that belongs to another character.
    ends_with_lone_lf: bool,
}

impl<R: Read> Decoded<R> {
    /// Reads nothing yet.
    pub fn new(source: R) -> Self {
        Self { source: BufReader::with_capacity(BUFFER_BYTES, source), state: State::Unread }
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match &mut self.state {
                State::Plain => return self.source.read(buffer),
                State::Utf16(text) if !text.unread.is_empty() => return text.unread.read(buffer),
                State::Utf16(text) => {
                    let bytes = self.source.fill_buf()?;
                    let count = text.decode(bytes)?;
                    self.source.consume(count);
                    if count == 0 {
                        self.state = State::Plain;
                        return Ok(0);
                    }
                }
                State::Unread => {
                    let start = self.source.fill_buf()?;
                    if start.is_empty() {
                        return Ok(0);
                    }
                    let (encoding, length) = Encoding::for_bom(start).unwrap_or((UTF_8, 0));
                    self.source.consume(length);
                    self.state =
                        if encoding == UTF_8 { State::Plain } else { Utf16::start(encoding) };
                }
            }
        }
    }
}

impl<R> std::fmt::Debug for Decoded<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decoded").finish_non_exhaustive()
    }
}

impl Utf16 {
    fn start(encoding: &'static Encoding) -> State {
        let decoder = encoding.new_decoder_without_bom_handling();
        State::Utf16(Self { decoder, unread: VecDeque::new(), ends_with_lone_lf: false })
    }

    /// Decodes the next bytes, which are empty at the end. Returns their number.
    fn decode(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_end = bytes.is_empty();
        let capacity = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(capacity.expect("a buffer is small"));
        let (result, count) =
            self.decoder.decode_to_string_without_replacement(bytes, &mut text, is_end);

        // A line that `echo >>` has added can be valid UTF-16 too, but means something else.
        if result != DecoderResult::InputEmpty || is_end && self.ends_with_lone_lf {
            return Err(io::Error::other("only a part of the text is UTF-16; save it as UTF-8"));
        }
        self.ends_with_lone_lf = bytes.ends_with(b"\n") && !text.ends_with('\n');
        self.unread = text.into_bytes().into();
        Ok(count)
    }
}

/// Whether the bytes start with a byte order mark.
pub fn has_mark(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some()
}

/// Whether the bytes start with a byte order mark of UTF-16.
pub fn has_utf16_mark(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some_and(|(encoding, _)| encoding != UTF_8)
}

/// Reads all of a [`Decoded`] source. Fails if that is more than `bytes_max`.
pub fn read_decoded(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Decoded::new(source).take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let limit = crate::format_size(bytes_max).replace(".0", "");
        return Err(io::Error::other(format!("the text is larger than {limit}")));
    }
    Ok(bytes)
}

/// Reads a whole text, and ends its lines with LF. No error quotes it, because it may be a secret.
pub fn read_text(source: impl Read, bytes_max: u64) -> io::Result<String> {
    let bytes = read_decoded(source, bytes_max)?;
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let text = valid.split('\0').next().unwrap_or_default();
    if text.len() < bytes.len() {
        let line = text.split('\n').count();
        let message = format!("line {line} has an unknown encoding; save it as UTF-8");
        return Err(io::Error::other(message));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace(&format!("\n{MARK}"), "\n"))
}
