//! Decompresses the messages of a gRPC request.
//!
//! tonic can do this too, but only behind the memory budget. The budget would then count a few
//! kilobytes for a message that occupies megabytes.

use std::io::Read as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use http::HeaderMap;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

/// A gRPC message starts with a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;
const COMPRESSED_FLAG: u8 = 1;

/// Removes `grpc-encoding: gzip` from the headers. Returns whether it was present.
pub(super) fn remove_gzip_header(headers: &mut HeaderMap) -> bool {
    const ENCODING_HEADER: &str = "grpc-encoding";
    headers.get(ENCODING_HEADER).is_some_and(|value| value == "gzip")
        && headers.remove(ENCODING_HEADER).is_some()
}

/// A request body that yields one uncompressed message per frame.
pub(super) struct DecompressedBody {
    body: Body,
    received: BytesMut,
    message_bytes_max: usize,
}

impl DecompressedBody {
    pub(super) fn new(body: Body, message_bytes_max: usize) -> Self {
        Self { body, received: BytesMut::new(), message_bytes_max }
    }

    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(&[flag, ref length @ ..]) = self.received.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let end = PREFIX_BYTES + self.check_size_limit(u32::from_be_bytes(*length) as usize)?;
        if self.received.len() < end {
            return Ok(None);
        }
        let message = self.received.split_to(end);
        if flag != COMPRESSED_FLAG {
            return Ok(Some(message.freeze()));
        }
        let mut plain = vec![0; PREFIX_BYTES];
        let length = MultiGzDecoder::new(&message[PREFIX_BYTES..])
            .take(self.message_bytes_max as u64 + 1)
            .read_to_end(&mut plain)
            .map_err(|error| Status::internal(format!("grpc: failed to decompress: {error}")))?;
        plain[1..PREFIX_BYTES]
            .copy_from_slice(&(self.check_size_limit(length)? as u32).to_be_bytes());
        Ok(Some(plain.into()))
    }

    fn check_size_limit(&self, length: usize) -> Result<usize, Status> {
        let limit = self.message_bytes_max;
        if length > limit {
            let message = format!("grpc: received message larger than max ({limit})");
            return Err(Status::resource_exhausted(message));
        }
        Ok(length)
    }
}

impl http_body::Body for DecompressedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(message) = self.next_message()? {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(data)) => self.received.extend_from_slice(&data),
                Some(Err(_trailers)) => {}
                None if self.received.is_empty() => return Poll::Ready(None),
                None => {
                    let truncated = Status::internal("grpc: the request ends inside a message");
                    return Poll::Ready(Some(Err(truncated)));
                }
            }
        }
    }
}
