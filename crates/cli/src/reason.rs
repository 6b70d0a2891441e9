//! Describes why a handler has failed, in the size that an engine stores.

use std::time::Duration;

use althing::queue::engine::Outcome;

use althing_process::Finished;

/// The end of standard error that is kept for a reason.
pub(crate) const TAIL_BYTES: usize = 32 << 10;
/// The lines that stay at each end of a long stack trace.
const FRAME_LINES_KEPT: usize = 3;

/// Returns how the command ended, and the end of its standard error.
pub(crate) fn describe(finished: &Finished, time_limit: Option<Duration>) -> String {
    let ending = match time_limit.filter(|_| finished.was_terminated) {
        Some(limit) => format!("exceeded the time limit of {}", humantime::format_duration(limit)),
        None => finished.status.to_string(),
    };
    let errors = String::from_utf8_lossy(&finished.stderr);
    match shorten(errors.trim(), Outcome::REASON_BYTES_MAX - ending.len() - 2) {
        tail if tail.is_empty() => ending,
        tail => format!("{ending}: {tail}"),
    }
}

/// Java and Node.js print the error before its stack trace, and Python after it. Dropping the
/// middle of each trace keeps it in both cases.
fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let lines: Vec<&str> = text.lines().collect();
    let is_frame = |line: &str| line.starts_with([' ', '\t']);
    let kept = lines.chunk_by(|one, other| is_frame(one) && is_frame(other)).flat_map(|run| {
        match run.len().checked_sub(FRAME_LINES_KEPT).filter(|it| *it > FRAME_LINES_KEPT) {
            Some(last) => [&run[..FRAME_LINES_KEPT], &["  ..."], &run[last..]].concat(),
            None => run.to_vec(),
        }
    });
    let text = kept.collect::<Vec<_>>().join("\n");
    text[text.ceil_char_boundary(text.len().saturating_sub(bytes_max))..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_outlasts_a_long_stack_trace() {
        let noise = "é working\n".repeat(500);
        let frames = "\tat Mail.send(Mail.java:7)\n".repeat(200);
        for text in [
            format!("{noise}no such customer\n{frames}"),
            format!("{noise}{frames}no such customer"),
        ] {
            let short = shorten(&text, 500);
            assert!(short.len() <= 500 && short.contains("no such customer"), "{short}");
        }
    }
}
