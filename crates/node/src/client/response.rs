//! The future that post-processes every response: encoding, error codes and memory accounting.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::Response;
use tonic::body::Body;

use super::response_memory::{InFlightRequest, LargeResponseMarker};
use super::status::remap_oversized_message_status;
use super::watch;

pub(super) type BoxedResponse =
    Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// A future that resolves to an HTTP response.
pub struct ResponseFuture {
    response: BoxedResponse,
    call: Option<InFlightRequest>,
}

impl ResponseFuture {
    pub(super) fn new(
        response: impl Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
    ) -> Self {
        Self::from_boxed(Box::pin(response))
    }

    pub(super) fn from_boxed(response: BoxedResponse) -> Self {
        Self { response, call: None }
    }

    /// Attaches the in-flight guard, which is held until the response body ends.
    pub(super) fn with_guard(self, call: InFlightRequest) -> Self {
        Self { call: Some(call), ..self }
    }
}

impl Future for ResponseFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(mut response) = ready!(self.response.as_mut().poll(context));
        if response.extensions_mut().remove::<LargeResponseMarker>().is_some() {
            self.response =
                Box::pin(async move { Ok(LargeResponseMarker::encode_off_thread(response).await) });
            let Ok(written) = ready!(self.response.as_mut().poll(context));
            response = written;
        }
        if let Some(hint) = response.extensions_mut().remove::<watch::OffThreadEncodingHint>() {
            response = response.map(|body| hint.wrap(body));
        }
        let response = remap_oversized_message_status(response);
        Poll::Ready(Ok(match self.call.take() {
            Some(call) => call.charge_response(response, context),
            None => response,
        }))
    }
}
