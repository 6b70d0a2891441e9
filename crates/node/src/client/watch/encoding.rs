//! Encodes gRPC watch responses with many events on another thread.
//!
//! tonic encodes a message while the response body is polled, usually on the consensus thread. The
//! message stream therefore pauses before a large response and sets a hint. The body then makes its
//! next poll on another thread.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use tonic::body::Body;
use tonic::{Response, Status};

use super::WatchResponseStream;
use super::grpc::WatchMessage;
use crate::client::blocking::run_blocking;
use crate::client::response_size::has_many_items;

/// A response extension that is set while the next message is large.
#[derive(Clone, Default)]
pub(in crate::client) struct OffThreadEncodingHint(Arc<AtomicBool>);

impl OffThreadEncodingHint {
    /// Builds a response whose messages set the hint.
    pub(super) fn attach(
        mut responses: WatchResponseStream,
    ) -> Response<BoxStream<'static, Result<WatchMessage, Status>>> {
        let hint = Self::default();
        let is_large = Arc::clone(&hint.0);
        let mut held = None;
        let messages = stream::poll_fn(move |context| {
            if held.is_none() {
                held = ready!(responses.poll_next_unpin(context));
                if matches!(&held, Some(Ok(it)) if has_many_items(&it.response)) {
                    is_large.store(true, Ordering::Relaxed);
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            Poll::Ready(held.take())
        });
        let mut response = Response::new(messages.boxed());
        response.extensions_mut().insert(hint);
        response
    }

    /// Wraps the encoded body of that response.
    pub(in crate::client) fn wrap(self, body: Body) -> Body {
        let frames = stream::try_unfold(body, move |body| self.clone().next_frame(body));
        Body::new(StreamBody::new(frames))
    }

    async fn next_frame(self, mut body: Body) -> Result<Option<(Frame<Bytes>, Body)>, Status> {
        loop {
            let inline = poll_fn(|context| match self.0.swap(false, Ordering::Relaxed) {
                true => Poll::Ready(Poll::Pending),
                false => Pin::new(&mut body).poll_frame(context).map(Poll::Ready),
            });
            let mut polled = inline.await;
            if polled.is_pending() {
                let encode = move || {
                    let mut context = Context::from_waker(Waker::noop());
                    (Pin::new(&mut body).poll_frame(&mut context), body)
                };
                (polled, body) = run_blocking(|| encode).await?;
            }
            if let Poll::Ready(frame) = polled {
                return Ok(frame.transpose()?.map(|frame| (frame, body)));
            }
        }
    }
}
