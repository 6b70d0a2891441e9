//! The human-readable log of a run's most recent events.

use std::collections::VecDeque;
use std::fmt;

use althing_core::Time;

/// A ring buffer of the most recent events. Lines are formatted only if it is enabled.
#[derive(Debug)]
pub(crate) struct Timeline {
    /// Maximum number of lines. Zero disables the timeline.
    lines_max: usize,
    lines: VecDeque<String>,
}

impl Timeline {
    pub(crate) const fn new(lines_max: usize) -> Self {
        Self { lines_max, lines: VecDeque::new() }
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.lines_max > 0
    }

    pub(crate) fn push_line(&mut self, at: Time, line: impl FnOnce() -> String) {
        if self.lines_max == 0 {
            return;
        }
        if self.lines.len() == self.lines_max {
            self.lines.pop_front();
        }
        self.lines.push_back(format!("{:>16} {}", at.to_string(), line()));
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.into()
    }
}

/// Formats a node and its action as two columns.
pub(crate) struct NodeLine<W, T>(pub(crate) W, pub(crate) T);

impl<W: fmt::Display, T: fmt::Display> fmt::Display for NodeLine<W, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<4}{}", self.0.to_string(), self.1)
    }
}
