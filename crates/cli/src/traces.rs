//! Exports request traces to the OpenTelemetry collector at `OTEL_EXPORTER_OTLP_ENDPOINT`. The
//! other standard variables, such as `OTEL_SERVICE_NAME`, also apply.

use althing_node::client::TRACES_TARGET;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::Subscriber;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::registry::LookupSpan;

use crate::failure::{Failure, Kind};

/// The environment variable with the collector's address.
const ENDPOINT_VARIABLE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Exports spans in batches from a bounded queue. Spans are dropped if the collector is too slow.
#[derive(Default)]
pub(crate) struct Traces(Option<SdkTracerProvider>);

impl Traces {
    /// Starts the exporter if a collector is configured. Must be called within a tokio runtime.
    pub(crate) fn start() -> Result<Self, Failure> {
        if std::env::var_os(ENDPOINT_VARIABLE).is_none_or(|endpoint| endpoint.is_empty()) {
            return Ok(Self(None));
        }
        let exporter = SpanExporter::builder().with_tonic().build().map_err(|error| {
            Failure::new(Kind::Usage, format!("cannot send traces to {ENDPOINT_VARIABLE}"))
                .cause(error)
                .hint("set it to http://HOST:4317, or unset it")
        })?;
        opentelemetry::global::set_text_map_propagator(TraceContextPropagator::new());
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

    /// Returns the tracing layer that exports request spans, or `None` if there is no collector.
    pub(crate) fn layer<S>(&self) -> Option<impl Layer<S> + use<S>>
    where
        S: Subscriber + for<'span> LookupSpan<'span>,
    {
        let tracer = self.0.as_ref()?.tracer("althing");
        let is_request = filter_fn(|metadata| {
            metadata.target() == TRACES_TARGET || metadata.target().starts_with("althing::queue")
        });
        Some(tracing_opentelemetry::layer().with_tracer(tracer).with_filter(is_request))
    }

    /// Flushes the remaining spans and stops the exporter.
    pub(crate) async fn shutdown(self) {
        let Some(provider) = self.0 else { return };
        let ended = althing_spawn::blocking_task(move || provider.shutdown()).await;
        if let Ok(Err(error)) = ended {
            tracing::warn!("cannot flush the remaining traces: {error}");
        }
    }
}
