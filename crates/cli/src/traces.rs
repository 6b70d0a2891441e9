//! Traces of requests, sent to the collector of OpenTelemetry that `OTEL_EXPORTER_OTLP_ENDPOINT`
//! names. The other variables of that standard count as well, such as `OTEL_SERVICE_NAME`.

use althing_node::client::TRACES_TARGET;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::Subscriber;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::registry::LookupSpan;

use crate::failure::{Failure, Kind};

/// Says where the collector is.
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Collects traces and sends them now and then, as many as there is room for: what the collector
/// does not take in time is left out.
#[derive(Default)]
pub(crate) struct Traces(Option<SdkTracerProvider>);

impl Traces {
    /// Must be called where a tokio runtime is, which sends them.
    pub(crate) fn begin() -> Result<Self, Failure> {
        if std::env::var_os(ENDPOINT).is_none_or(|endpoint| endpoint.is_empty()) {
            return Ok(Self(None));
        }
        let exporter = SpanExporter::builder().with_tonic().build().map_err(|error| {
            Failure::new(Kind::Usage, format!("cannot send traces to {ENDPOINT}"))
                .cause(error)
                .hint("set it to http://HOST:4317, or unset it")
        })?;
        let mut resource = Resource::builder();
        if std::env::var_os("OTEL_SERVICE_NAME").is_none() {
            resource = resource.with_service_name("althing");
        }
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .build();
        Ok(Self(Some(provider)))
    }

    /// What takes the spans of requests; `None` where nobody collects them.
    pub(crate) fn layer<S>(&self) -> Option<impl Layer<S> + use<S>>
    where
        S: Subscriber + for<'span> LookupSpan<'span>,
    {
        let tracer = self.0.as_ref()?.tracer("althing");
        let ours = filter_fn(|about| about.target() == TRACES_TARGET);
        Some(tracing_opentelemetry::layer().with_tracer(tracer).with_filter(ours))
    }

    /// Sends what is left.
    pub(crate) async fn end(self) {
        let Some(provider) = self.0 else { return };
        let ended = tokio::task::spawn_blocking(move || provider.shutdown()).await;
        if let Ok(Err(error)) = ended {
            tracing::warn!("cannot flush the remaining traces: {error}");
        }
    }
}
