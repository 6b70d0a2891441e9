//! The log on standard error, and the audit log.

use std::fs::File;
use std::sync::Mutex;

use althing_node::client::AUDIT_TARGET;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

use crate::failure::Failure;
use crate::input;
use crate::output::{Format, LogFormat, Verbosity, json_line, uses_colour};
use crate::traces::Traces;

/// Installs the global logger, unless there is one. It writes to standard error. `ALTHING_LOG` sets
/// the filter, and `level` is the default.
pub(crate) fn init_logging(level: &str) {
    let _ = log_subscriber(level, None, &Traces::default()).try_init();
}

/// Shows the warnings of the library. With JSON, standard error carries errors only.
pub(crate) fn init_warnings(format: Format) {
    init_logging(if format == Format::Json { "off" } else { "warn" });
}

/// Runs `work` with a logger, and exports its traces. Audit events also go to the `audit` file.
pub(crate) async fn with_logging<T>(
    level: &str,
    audit: Option<File>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let traces = Traces::start()?;
    log_subscriber(level, audit, &traces).init();
    let outcome = work.await;
    traces.shutdown().await;
    outcome
}

/// Lets a filter for the server cover the replication runtime, which is a crate of its own.
fn with_runtime(filter: &str) -> String {
    let both = |it: &str| [it.replace("althing_node", "althing_replication::runtime"), it.into()];
    Vec::from_iter(input::split_list(filter).flat_map(both)).join(",")
}

struct EtcdLines;

impl<S, N> FormatEvent<S, N> for EtcdLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let mut line = String::new();
        let format = fmt::format()
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .with_current_span(false)
            .without_time()
            .with_target(false);
        format.format_event(context, Writer::new(&mut line), event)?;
        let mut fields: serde_json::Value =
            serde_json::from_str(&line).map_err(|_| std::fmt::Error)?;
        fields["caller"] = event.metadata().target().into();
        writeln!(writer, "{}", json_line(event.metadata().level().as_str(), fields))
    }
}

/// Builds a subscriber that enables only the events and spans that are logged or exported.
fn log_subscriber(
    level: &str,
    audit: Option<File>,
    traces: &Traces,
) -> impl Subscriber + Send + Sync {
    let of_flag = Verbosity::current().log_filter();
    let level = of_flag.unwrap_or(level);
    let log_filter = std::env::var("ALTHING_LOG").ok().filter(|_| of_flag.is_none());
    let log_filter = log_filter.map(|text| with_runtime(&text));
    let log_filter = log_filter.and_then(|text| EnvFilter::try_new(text).ok());
    // RabbitMQ's client logs each closed channel, also one that only shows a queue to be missing.
    let log_filter = log_filter.unwrap_or_else(|| EnvFilter::new(format!("{level},lapin=off")));
    let to_stderr = fmt::layer().with_writer(std::io::stderr);
    let to_stderr = match LogFormat::current() {
        LogFormat::Etcd => to_stderr.event_format(EtcdLines).boxed(),
        LogFormat::Json => to_stderr.json().flatten_event(true).with_span_list(false).boxed(),
        LogFormat::Text => to_stderr.with_ansi(uses_colour()).boxed(),
    };
    let is_audit = filter_fn(|metadata| metadata.target() == AUDIT_TARGET);
    let to_file = audit.map(|file| {
        let lines = fmt::layer().json().flatten_event(true).with_target(false);
        lines.with_writer(Mutex::new(file)).with_filter(is_audit)
    });
    let subscriber = tracing_subscriber::registry().with(traces.layer());
    subscriber.with(to_stderr.with_filter(log_filter)).with(to_file)
}

#[cfg(test)]
mod tests {
    use althing_node::client::TRACES_TARGET;
    use tracing::subscriber::with_default;
    use tracing::{Level, enabled, trace_span};

    use super::*;

    #[test]
    fn a_filter_for_the_server_covers_the_runtime() {
        let filter = EnvFilter::new(with_runtime("warn,althing_node::peers=debug"));
        with_default(tracing_subscriber::registry().with(filter), || {
            assert!(enabled!(target: "althing_replication::runtime::peers", Level::DEBUG));
            assert!(!enabled!(target: "althing_replication::runtime::driver", Level::DEBUG));
        });
    }

    #[test]
    fn a_request_has_no_span_without_a_trace_collector() {
        with_default(log_subscriber("info", None, &Traces::default()), || {
            assert!(trace_span!(target: TRACES_TARGET, "request").is_disabled());
            assert!(!tracing::info_span!("log").is_disabled());
        });
    }
}
