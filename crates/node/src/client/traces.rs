//! OpenTelemetry tracing. Each request gets a span under the client's trace context, with a child
//! span for each wait. Spans are disabled without a collector.

use http::{HeaderMap, Request, Response};
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tonic::Status;
use tonic::body::Body;
use tracing::field::Empty;
use tracing::{Instrument as _, Span, trace_span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// The `tracing` target of request spans.
pub const TRACES_TARGET: &str = "althing::traces";

/// Creates the span of a request, which is disabled without a collector. Field names follow
/// OpenTelemetry's semantic conventions.
pub(super) fn request_span<B>(request: &Request<B>) -> Span {
    let path = request.uri().path();
    let span = trace_span!(
        target: TRACES_TARGET,
        "request",
        otel.name = path.trim_start_matches('/'),
        otel.kind = "server",
        otel.status_code = Empty,
        rpc.grpc.status_code = Empty,
        http.response.status_code = Empty,
    );
    if span.is_disabled() {
        return span;
    }
    // A request without a trace context starts a new trace.
    let parent = TraceContextPropagator::new().extract(&HeaderExtractor(request.headers()));
    if let Err(error) = span.set_parent(parent) {
        tracing::debug!("cannot attach a request to its parent trace: {error}");
    }
    span
}

/// Awaits the response head inside `span` and records its status.
pub(super) async fn record_response<E>(
    span: Span,
    response: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let response = response.instrument(span.clone()).await;
    if let Ok(response) = &response {
        let status = response.status();
        span.record("http.response.status_code", status.as_u16());
        let code = response.headers().get(Status::GRPC_STATUS);
        let code = code.and_then(|code| code.to_str().ok()?.parse::<i64>().ok());
        if let Some(code) = code {
            span.record("rpc.grpc.status_code", code);
        }
        if status.is_server_error() || code.is_some_and(|code| code != 0) {
            span.record("otel.status_code", "ERROR");
        }
    }
    response
}

/// Runs `part` of a request in a child span called `name`.
pub(super) fn in_span<F: Future>(name: &'static str, part: F) -> impl Future<Output = F::Output> {
    part.instrument(trace_span!(target: TRACES_TARGET, "part", otel.name = name))
}

struct HeaderExtractor<'a>(&'a HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).and_then(|value| value.to_str().ok())
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
