//! The form of the lines on standard error.

use std::sync::OnceLock;
use std::time::SystemTime;

use clap::ValueEnum;
use serde_json::Value;

static CURRENT: OnceLock<LogFormat> = OnceLock::new();

/// The choice of `--log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
    /// JSON with the fields of etcd's log.
    #[value(skip)]
    Etcd,
}

impl LogFormat {
    pub(crate) fn is_json() -> bool {
        Self::current() != Self::Text
    }

    pub(crate) fn current() -> Self {
        CURRENT.get().copied().unwrap_or(Self::Text)
    }

    /// Makes this the format of the process, before its command starts.
    pub(crate) fn apply(self) {
        CURRENT.get_or_init(|| self);
    }
}

/// Adds the fields that each line of the JSON log has, beside its `message`.
pub(crate) fn json_line(level: &str, mut fields: Value) -> String {
    let time = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
    if LogFormat::current() == LogFormat::Etcd {
        let message = fields.as_object_mut().and_then(|it| it.remove("message"));
        fields["level"] = level.to_lowercase().into();
        fields["ts"] = time.into();
        fields["msg"] = message.into();
        return super::escaped_json(fields);
    }
    fields["timestamp"] = time.into();
    fields["level"] = level.into();
    fields["target"] = "althing".into();
    super::escaped_json(fields)
}
