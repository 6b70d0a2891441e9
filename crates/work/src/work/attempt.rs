//! What a handler knows of its message.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::Interrupt;
use crate::queue::hold::MessageLease;
use crate::queue::{Delivery, GroupName, Message};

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
    hold: Option<Arc<MessageLease>>,
    /// Where the handler puts its result. Only the step of a saga has one.
    result: Option<Arc<Mutex<Option<Box<RawValue>>>>>,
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
            result: None,
        }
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
        self.interrupt.ending().is_none() && self.hold.as_ref().is_some_and(|hold| hold.is_valid())
    }

    /// Returns the time limit that is in force.
    pub const fn time_limit(&self) -> Option<Duration> {
        self.time_limit
    }

    /// Sets the result of a saga's step, for later steps and the caller. Other tasks have none.
    ///
    /// # Errors
    /// The value has no form in JSON.
    pub fn set_result(&self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let json = to_raw_value(value).map_err(|error| {
            Error::new(ErrorKind::Input, "the result has no form in JSON").with_source(error)
        })?;
        if let Some(result) = &self.result {
            *result.lock() = Some(json);
        }
        Ok(())
    }

    /// Returns the notice by which the worker ends this attempt early.
    pub const fn interrupt(&self) -> &Interrupt {
        &self.interrupt
    }

    /// Makes it the step of a saga, which takes a result and has its own rule for retries.
    #[doc(hidden)]
    pub fn mark_as_saga_step(&mut self) {
        self.result = Some(Arc::default());
        self.is_last = false;
    }

    /// Returns the result that the handler of a step has set.
    #[doc(hidden)]
    pub fn take_step_result(&self) -> Option<Box<RawValue>> {
        self.result.as_ref()?.lock().take()
    }
}
