//! A protobuf codec for tonic with small initial buffers.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// The initial buffer size, enough for a typical request. tonic allocates two buffers per call. Its
/// default of 8 KiB misses the allocator's fast path, which measurably slows a small put.
const BUFFER_BYTES: usize = 512;

/// A streaming call yields its encoded messages once they reach this size.
const YIELD_BYTES: usize = 32 << 10;

/// A protobuf codec like [`tonic_prost::ProstCodec`], with buffers tuned for mostly small and
/// occasionally very large messages.
#[derive(Debug)]
pub struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBufferCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SmallBufferCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = PresizingEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        PresizingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(buffer_settings())
    }
}

/// The encoder of [`SmallBufferCodec`].
#[derive(Debug)]
pub struct PresizingEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for PresizingEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // Reserves the full size, because each growth of the buffer would copy a large response.
        buffer.reserve(message.encoded_len());
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}
