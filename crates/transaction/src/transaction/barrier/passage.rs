//! Decides whether a call may do its work. It runs no statement, so Rust and Python share it.

use std::collections::VecDeque;

use super::Barrier;
use crate::transaction::dialect::MARKER_TABLE;
use crate::transaction::{Dialect, StatementError};

/// The questions that one call puts to the database.
#[derive(Debug)]
pub struct Passage {
    checks: VecDeque<(Question, Check)>,
    /// Whether the action that this call completes has never run. Its new row now blocks it.
    lacks_action: bool,
    is_completion: bool,
}

/// A statement, whose answer is whether it has added or found a row.
#[derive(Clone, Debug)]
pub enum Question {
    /// Adds a row unless it exists.
    Insert(String),
    /// Looks for a row.
    Select(String),
}

/// What the barrier says to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It does its work.
    Work,
    /// It succeeds without work: it has run before, or has nothing to undo.
    Repeat,
    /// It is refused.
    Barred,
}

#[derive(Clone, Copy, Debug)]
enum Check {
    ActionIsNew,
    CallIsNew,
    ActionIsVisible,
    OppositeExists,
}

impl Passage {
    /// Begins the passage of a call.
    pub fn new(barrier: &Barrier, dialect: Dialect) -> Self {
        let insert = |(sql, is_own)| {
            (Question::Insert(sql), if is_own { Check::CallIsNew } else { Check::ActionIsNew })
        };
        let mut checks = VecDeque::from_iter(barrier.inserts(dialect).into_iter().map(insert));

        let select = |operation, lock| {
            let row = barrier.row(operation);
            Question::Select(format!("SELECT 1 FROM {MARKER_TABLE} WHERE id = '{row}'{lock}"))
        };
        // MySQL's inserts and locking reads see the latest rows, and its other reads an older
        // snapshot. PostgreSQL fails the insert in that case.
        let is_mysql = dialect == Dialect::MySql;
        let completed = barrier.completed_action();
        if is_mysql {
            let action = completed.unwrap_or(&barrier.operation);
            checks.push_back((select(action, ""), Check::ActionIsVisible));
        }
        if let Some(opposite) = barrier.opposite() {
            let lock = if is_mysql { " LOCK IN SHARE MODE" } else { "" };
            checks.push_back((select(opposite, lock), Check::OppositeExists));
        }

        Self { checks, lacks_action: false, is_completion: completed.is_some() }
    }

    /// Returns the next statement.
    ///
    /// # Panics
    /// After the answer.
    pub fn question(&self) -> Question {
        self.checks[0].0.clone()
    }

    /// Takes the outcome of that statement. Returns `None` while there are further questions.
    ///
    /// # Errors
    /// The transaction cannot see the work of the action.
    pub fn learn(&mut self, has_row: bool) -> Result<Option<Answer>, StatementError> {
        match self.checks.pop_front().map(|(_, check)| check) {
            Some(Check::ActionIsNew) => self.lacks_action = has_row,
            Some(Check::CallIsNew) if self.is_completion && (self.lacks_action || !has_row) => {
                return Ok(Some(Answer::Repeat));
            }
            Some(Check::CallIsNew) if !self.is_completion && has_row => {
                return Ok(Some(Answer::Work));
            }
            Some(Check::ActionIsVisible) if !has_row => return Err(old_snapshot_error()),
            Some(Check::OppositeExists) if has_row => return Ok(Some(Answer::Barred)),
            _ => {}
        }

        let unhindered = if self.is_completion { Answer::Work } else { Answer::Repeat };
        Ok(self.checks.is_empty().then_some(unhindered))
    }
}

fn old_snapshot_error() -> StatementError {
    let message = "the transaction has read before the step committed, and would miss its work; \
                   roll back, so that the call is retried";
    StatementError { code: None, message: message.to_owned() }
}
