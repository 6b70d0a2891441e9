//! What a handler knows of its message.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::{Error, ErrorKind};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::{Interrupt, Outputs};
use crate::queue::hold::MessageLease;
use crate::queue::{Delivery, GroupName, Message};

const PROGRESS_BYTES_MAX: usize = 16 << 10;

/// One attempt at a message.
///
/// A message can run more than once. Fence its effects with the token, or make them idempotent.
#[derive(Clone, Debug)]
pub struct Attempt {
    source: GroupName,
    message: Message,
    number: u32,
    is_last: bool,
    token: Token,
    time_limit: Option<Duration>,
    interrupt: Interrupt,
    /// `None` in a test.
    hold: Option<Arc<MessageLease>>,
    outputs: Option<Arc<Outputs>>,
}

impl Attempt {
    /// Moves the body out of `delivery`.
    pub(super) fn new(delivery: &mut Delivery, interrupt: Interrupt) -> Self {
        Self {
            source: delivery.source().clone(),
            message: delivery.take_message(),
            number: delivery.attempt(),
            is_last: delivery.is_last_attempt(),
            token: delivery.token(),
            time_limit: delivery.time_limit(),
            interrupt,
            hold: delivery.hold.clone(),
            outputs: None,
        }
    }

    /// Returns the first of several attempts at `message`, for a test that calls a handler itself.
    /// It is held for good.
    pub fn for_test(message: impl Into<Message>) -> Self {
        Self {
            source: GroupName::new("test", GroupName::DEFAULT).expect("the name is valid"),
            message: message.into(),
            number: 1,
            is_last: false,
            token: Token::new(1).expect("it is positive"),
            time_limit: None,
            interrupt: Interrupt::default(),
            hold: None,
            outputs: None,
        }
    }

    /// Makes an attempt [for a test](Self::for_test) that with this number, of `total` attempts.
    #[must_use]
    pub fn numbered(self, number: u32, total: u32) -> Self {
        let token = Token::new(number.into()).unwrap_or(self.token);
        Self { number, is_last: number >= total, token, ..self }
    }

    /// Returns the queue and the group of the message.
    pub const fn source(&self) -> &GroupName {
        &self.source
    }

    /// Returns the message with its ID, key and headers.
    pub const fn message(&self) -> &Message {
        &self.message
    }

    /// Returns the message's body.
    pub fn body(&self) -> &[u8] {
        &self.message.body
    }

    /// Returns the number of this attempt, from 1. The engine counts it, so crashes count too.
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// Returns whether a failure makes the message dead.
    pub const fn is_last(&self) -> bool {
        self.is_last
    }

    /// Returns the fencing token. It exceeds that of every earlier attempt at this message.
    pub const fn token(&self) -> Token {
        self.token
    }

    /// Returns whether the attempt may go on. Unlike the interrupt, this reads the clock, so it is
    /// right even after the process was paused.
    pub fn is_held(&self) -> bool {
        self.interrupt.ending().is_none() && self.hold.as_ref().is_none_or(|hold| hold.is_valid())
    }

    /// Returns the time limit that is in force.
    pub const fn time_limit(&self) -> Option<Duration> {
        self.time_limit
    }

    /// Sets the result, for a task's record or for the later steps of its flow or saga. Without any
    /// of those, it has no effect.
    ///
    /// # Errors
    /// The value has no form in JSON.
    pub fn set_result(&self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let json = to_json(value, "result")?;
        if let Some(outputs) = &self.outputs {
            *outputs.result.lock() = Some(json);
        }
        Ok(())
    }

    /// Sets the progress in the record of the task or of its flow, if there is one. The worker
    /// stores the latest twice a second.
    ///
    /// # Errors
    /// The value has no form in JSON, or that exceeds 16 KiB.
    pub fn set_progress(&self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let json = to_json(value, "progress")?;
        if json.get().len() > PROGRESS_BYTES_MAX {
            return Err(Error::new(ErrorKind::Input, "the progress exceeds 16 KiB"));
        }
        if let Some(outputs) = &self.outputs {
            outputs.progress.send_replace(Some(json));
        }
        Ok(())
    }

    /// Returns the notice by which the worker ends this attempt early.
    pub const fn interrupt(&self) -> &Interrupt {
        &self.interrupt
    }

    /// Makes it the step of a saga, which has its own rule for retries.
    #[doc(hidden)]
    pub const fn mark_as_saga_step(&mut self) {
        self.is_last = false;
    }

    /// Replaces the message's ID with the key that all attempts at a saga's call share.
    #[doc(hidden)]
    pub fn set_id(&mut self, key: String) {
        self.message.id = Some(key);
    }

    #[doc(hidden)]
    pub fn set_outputs(&mut self, outputs: Arc<Outputs>) {
        self.outputs = Some(outputs);
    }

    #[doc(hidden)]
    pub fn outputs(&self) -> Option<&Outputs> {
        self.outputs.as_deref()
    }

    /// Replaces the body with one that has the input of a flow's step.
    #[doc(hidden)]
    pub fn set_body(&mut self, body: Vec<u8>) {
        self.message.body = body;
    }
}

fn to_json(value: &(impl Serialize + ?Sized), what: &str) -> Result<Box<RawValue>, Error> {
    to_raw_value(value).map_err(|error| {
        Error::new(ErrorKind::Input, format!("the {what} has no form in JSON")).with_source(error)
    })
}
