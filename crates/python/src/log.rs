//! Passes the library's warnings to Python's logger `althing`.

use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::process::lock;

/// Maximum number of warnings that wait for a Python thread. Later ones are dropped.
const WARNINGS_MAX: usize = 100;

/// The warnings that no Python thread has logged yet.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub(crate) fn forward(&self, py: Python<'_>) -> PyResult<()> {
        let warnings = std::mem::take(&mut *lock(&self.0));
        for warning in warnings {
            let logger = py.import("logging")?.call_method1("getLogger", ("althing",))?;
            logger.call_method1("warning", ("%s", warning))?;
        }
        Ok(())
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_warning = metadata.is_event() && *metadata.level() <= Level::WARN;
        is_warning && metadata.target().starts_with("althing")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(line, "{value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        let mut warnings = lock(&self.0);
        if warnings.len() < WARNINGS_MAX {
            warnings.push(line);
        }
    }

    // No span is enabled.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
