//! Output formats, and writing to standard output and standard error.

mod fields;
mod log_format;
mod progress;
mod redaction;
mod report;
mod table;
mod verbosity;

use std::io::{ErrorKind, IsTerminal as _, Write as _};

use clap::ValueEnum;

pub(crate) use self::fields::{print_item, print_list};
pub(crate) use self::log_format::{LogFormat, json_line};
pub(crate) use self::progress::{Progress, progress_bar};
pub(crate) use self::redaction::{redact, redact_argument_and_env_secrets, redact_login};
pub(crate) use self::report::{note_store, report_store, uses_colour};
pub(crate) use self::table::{tab_separated_row, table, table_text};
pub(crate) use self::verbosity::Verbosity;
use crate::failure::{Failure, Kind};
pub(crate) use althing_text::{
    bytes_from_json, escaped_json, format_size, is_unprintable, json_bytes, printable,
    printable_truncated, shell_quote,
};

/// The format of standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Aligned columns; long values are truncated
    Table,
    /// JSON
    Json,
    /// Plain values for scripts
    Raw,
}

impl Format {
    /// Returns the default format: a table on a terminal and raw otherwise.
    pub(crate) fn automatic() -> Self {
        if std::io::stdout().is_terminal() { Self::Table } else { Self::Raw }
    }
}

/// Writes to standard output. A closed pipe, as with `head`, is not an error.
pub(crate) fn print(bytes: &[u8]) -> Result<(), Failure> {
    print_unless_closed(bytes).map(|_| ())
}

/// Writes part of a stream to standard output. Returns `false` if the pipe is closed.
pub(crate) fn print_unless_closed(bytes: &[u8]) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => {
            Err(Failure::new(Kind::Other, "cannot write to standard output").cause(error))
        }
    }
}

/// Writes `text` and a newline to standard output.
pub(crate) fn print_line(text: impl std::fmt::Display) -> Result<(), Failure> {
    print(format!("{text}\n").as_bytes())
}

/// Writes a JSON document as one line.
pub(crate) fn print_json(document: impl std::fmt::Display) -> Result<(), Failure> {
    print_line(escaped_json(document))
}

/// Writes one line of untrusted text, escaping unprintable characters.
pub(crate) fn print_escaped(text: &str) -> Result<(), Failure> {
    print_line(printable(text.as_bytes()))
}

/// Writes one line to the standard error, in the format of the log.
pub(crate) fn eprint_line(text: impl std::fmt::Display) {
    if !LogFormat::is_json() {
        return eprint_raw(text);
    }
    let text = text.to_string();
    let (level, message) =
        text.strip_prefix("warning: ").map_or(("INFO", &*text), |it| ("WARN", it));
    eprint_raw(json_line(level, serde_json::json!({ "message": message })));
}

/// A closed stream must not stop the command.
fn eprint_raw(text: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Like [`eprint_line`], for a line that is no error. `--quiet` drops it.
pub(crate) fn remark(text: impl std::fmt::Display) {
    if Verbosity::current() > Verbosity::Quiet {
        eprint_line(text);
    }
}

/// Writes a warning to the standard error.
pub(crate) fn warn(text: &str) {
    progress::above_bar(|| remark(format_args!("warning: {}", printable(text.as_bytes()))));
}

/// Prints how many things are `what`, such as "deleted".
pub(crate) fn print_tally(what: &str, count: u64, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(serde_json::json!({ what: count })),
        Format::Table => print_line(format!("{count} {what}")),
        Format::Raw => print_line(count),
    }
}

/// Prints a step of long work to standard error. With JSON output, that stream carries errors only.
pub(crate) fn note(format: Format, text: &str) {
    if format != Format::Json {
        remark(text);
    }
}

/// Tells a person what a command without a result has done. A script has the exit code.
pub(crate) fn confirm(format: Format, text: &str) {
    if format == Format::Table {
        remark(printable(text.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bytes_survive_json_and_only_non_text_is_encoded() {
        for (bytes, expected) in [
            (&b"a/b"[..], json!("a/b")),
            ("键".as_bytes(), json!("键")),
            (b"", json!("")),
            (b"\xff\x00", json!({"b64": "/wA="})),
        ] {
            assert_eq!(json_bytes(bytes), expected);
            assert_eq!(bytes_from_json(&expected).as_deref(), Some(bytes));
        }
        for wrong in [json!(1), json!({"b64": "?"}), json!({"b64": "", "x": 1}), json!(null)] {
            assert_eq!(bytes_from_json(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn unprintable_characters_are_escaped() {
        assert_eq!(printable(b"a\nb\xff\x00"), "a\\nb\\xff\\u{0}");
        assert_eq!(printable("键".as_bytes()), "键");
        assert_eq!(printable_truncated(b"abcdef", 6), "abcdef");
        assert_eq!(printable_truncated(b"abcdefg", 6), "abcde…");
        assert_eq!(printable_truncated("键键键".as_bytes(), 2), "键…");
    }

    #[test]
    fn sizes_have_the_largest_unit_that_fits() {
        for (bytes, expected) in
            [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (43_253_760, "41.2 MiB")]
        {
            assert_eq!(format_size(bytes), expected);
        }
    }
}
