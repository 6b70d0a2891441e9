//! A message as an operator sees it, without taking it.

use std::time::SystemTime;

use super::{AttemptRecord, Message};

/// The state of a stored message that is not done. [`Counts`](super::Counts) has their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Waiting for a consumer, or for an earlier message with its key.
    Ready,
    /// Waiting for its delay or back-off.
    Delayed,
    /// Held by a consumer.
    Leased,
    /// Set aside.
    Dead,
}

impl Stage {
    /// Returns the name for messages and tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Delayed => "delayed",
            Self::Leased => "leased",
            Self::Dead => "dead",
        }
    }
}

/// A stored message in one [`Stage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peeked {
    /// Continues the listing of this stage after this message. Only the engine reads it.
    pub cursor: String,
    /// The message as it was sent. Its delay is zero.
    pub message: Message,
    /// The number of attempts that have started.
    pub attempts: u32,
    /// When it became or becomes ready, when its lease ends, or when it died, if the engine knows.
    pub time: Option<SystemTime>,
    /// Whether it waits for an earlier message with its key.
    pub is_blocked: bool,
    /// Why it is dead.
    pub reason: Option<String>,
    /// Its latest attempt that has failed, was postponed, or has run long.
    pub attempt: Option<AttemptRecord>,
}

impl Peeked {
    /// Returns an entry that is neither blocked nor dead.
    pub const fn new(
        cursor: String,
        message: Message,
        attempts: u32,
        time: Option<SystemTime>,
    ) -> Self {
        Self { cursor, message, attempts, time, is_blocked: false, reason: None, attempt: None }
    }
}
