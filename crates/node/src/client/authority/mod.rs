//! Repairs the `:authority` header of old Go clients before h2 sees it.
//!
//! The clients of etcd 3.4 and 3.5.0 send `http://HOST:PORT` or `#initially=[...]`. h2 resets such
//! streams and has no option to accept them. The server never uses the value. A client sends the
//! same authority in every request, so the filter ends if the first request needs no repair.

mod hpack;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

// Frame layout, types and flags: RFC 9113 sections 4.1, 6.2 and 6.10.
const FRAME_HEADER_BYTES: usize = 9;
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const PRIORITY_BYTES: usize = 5;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// The limit for the frames of one header block. h2 rejects smaller blocks than this.
const BLOCK_BYTES_MAX: usize = 32 << 10;

/// Filters the bytes that an HTTP/2 client sends after the connection preface.
#[derive(Default)]
pub(super) struct AuthorityFilter {
    /// Received bytes that are not forwarded yet. They start at a frame boundary.
    held: bytes::BytesMut,
    /// How many of the held bytes are complete frames of an unfinished header block.
    scanned: usize,
    /// The header block fragments of those frames.
    block: Vec<u8>,
    has_repaired: bool,
}

impl AuthorityFilter {
    /// Appends the filtered bytes to `output`. After `Break` the filter holds nothing, and the rest
    /// of the connection bypasses it. Invalid input also causes `Break`, so that h2 reports it.
    pub(super) fn feed(&mut self, input: &[u8], output: &mut Vec<u8>) -> ControlFlow<()> {
        self.held.extend_from_slice(input);
        if self.forward_frames(output).is_some() {
            return ControlFlow::Continue(());
        }
        output.extend_from_slice(&self.held.split());
        ControlFlow::Break(())
    }

    /// Forwards all complete frames. Returns `None` to end the filter.
    fn forward_frames(&mut self, output: &mut Vec<u8>) -> Option<()> {
        while let Some((header, rest)) =
            self.held[self.scanned..].split_first_chunk::<FRAME_HEADER_BYTES>()
        {
            let [high, middle, low, kind, flags, stream @ ..] = *header;
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            let end = self.scanned + FRAME_HEADER_BYTES + length;
            let [_, _, _, _, first_flags, first_stream @ ..] =
                *self.held.first_chunk::<FRAME_HEADER_BYTES>()?;
            let is_in_order =
                (kind == CONTINUATION) == (self.scanned > 0) && stream == first_stream;
            if length > PAYLOAD_BYTES_MAX || end > BLOCK_BYTES_MAX || !is_in_order {
                return None;
            }
            let Some(payload) = rest.get(..length) else { break };
            match kind {
                HEADERS => self.block.extend_from_slice(header_block_fragment(payload, flags)?),
                CONTINUATION => self.block.extend_from_slice(payload),
                _ => {
                    output.extend_from_slice(&self.held.split_to(end));
                    continue;
                }
            }
            self.scanned = end;
            if flags & END_HEADERS != 0 {
                self.forward_block(stream, first_flags, output)?;
            }
        }
        Some(())
    }

    fn forward_block(&mut self, stream: [u8; 4], flags: u8, output: &mut Vec<u8>) -> Option<()> {
        let repaired = hpack::repair_authority(&std::mem::take(&mut self.block));
        let original = self.held.split_to(std::mem::take(&mut self.scanned));
        self.has_repaired |= repaired.is_some();
        match repaired {
            Some(block) => write_block(&block, stream, flags & END_STREAM, output),
            None => output.extend_from_slice(&original),
        }
        self.has_repaired.then_some(())
    }
}

/// Strips padding and priority from the payload of a HEADERS frame. h2 ignores both.
fn header_block_fragment(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    if flags & PRIORITY == 0 { Some(payload) } else { payload.get(PRIORITY_BYTES..) }
}

fn write_block(block: &[u8], stream: [u8; 4], mut flags: u8, output: &mut Vec<u8>) {
    let mut kind = HEADERS;
    let mut payloads = block.chunks(PAYLOAD_BYTES_MAX).peekable();
    while let Some(payload) = payloads.next() {
        if payloads.peek().is_none() {
            flags |= END_HEADERS;
        }
        output.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        output.extend([kind, flags]);
        output.extend(stream);
        output.extend_from_slice(payload);
        (kind, flags) = (CONTINUATION, 0);
    }
}
