//! The gRPC side of the Watch service. The generated server would encode shared events again for
//! every watch, so the call has a separate codec.

use std::future::{Ready, ready};
use std::sync::Arc;

use althing_etcd_api::{SmallBufferCodec, etcdserverpb as pb};
use bytes::BufMut as _;
use futures_util::stream::BoxStream;
use prost::Message as _;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::server::{Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::encoding::OffThreadEncodingHint;
use super::shared_batch::SharedBatch;
use crate::client::Api;
use crate::client::credentials::Credentials;
use crate::client::limits::WATCH_REQUEST_BYTES_MAX;
use crate::client::memory_budget::MeteredBody;
use crate::client::response::BoxedResponse;

/// A watch response whose events may be shared with other watches.
#[derive(Debug)]
pub(in crate::client) struct WatchMessage {
    pub(super) response: pb::WatchResponse,
    /// If set, `response` has no events.
    pub(super) shared: Option<Arc<SharedBatch>>,
}

impl From<pb::WatchResponse> for WatchMessage {
    fn from(response: pb::WatchResponse) -> Self {
        Self { response, shared: None }
    }
}

impl From<WatchMessage> for pb::WatchResponse {
    fn from(WatchMessage { mut response, shared }: WatchMessage) -> Self {
        response.events.extend(shared.iter().flat_map(|batch| batch.events()).cloned());
        response
    }
}

/// Serves `/etcdserverpb.Watch/Watch`.
pub(in crate::client) fn serve(api: Api, request: http::Request<MeteredBody>) -> BoxedResponse {
    let mut grpc = Grpc::new(WatchCodec).max_decoding_message_size(WATCH_REQUEST_BYTES_MAX);
    Box::pin(async move { Ok(grpc.streaming(WatchService(api), request).await) })
}

struct WatchService(Api);

impl StreamingService<pb::WatchRequest> for WatchService {
    type Response = WatchMessage;
    type ResponseStream = BoxStream<'static, Result<WatchMessage, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<pb::WatchRequest>>) -> Self::Future {
        let credentials = Credentials::from_grpc(&request);
        ready(Ok(OffThreadEncodingHint::attach(self.0.watch(credentials, request.into_inner()))))
    }
}

type PlainCodec = SmallBufferCodec<pb::WatchResponse, pb::WatchRequest>;

struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = WatchMessage;
    type Decode = pb::WatchRequest;
    type Encoder = Self;
    type Decoder = <PlainCodec as Codec>::Decoder;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self::Decoder {
        PlainCodec::default().decoder()
    }
}

impl Encoder for WatchCodec {
    type Item = WatchMessage;
    type Error = Status;

    fn encode(&mut self, message: WatchMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let events = message.shared.as_deref().map_or(&[][..], SharedBatch::encoded);
        buffer.reserve(message.response.encoded_len() + events.len());
        message.response.encode(buffer).map_err(|error| Status::internal(error.to_string()))?;
        buffer.put_slice(events);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        PlainCodec::default().encoder().buffer_settings()
    }
}
