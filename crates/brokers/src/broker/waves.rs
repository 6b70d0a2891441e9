//! Sends a batch to a broker that answers for each message by itself.
//!
//! A broker can reject one message and store the next. So the next message of a key waits for the
//! answer, and the error of a batch names the messages that are stored.

use std::collections::HashSet;

use althing_engine_api::Error;
use althing_engine_api::queue::Message;

/// For each message in order, whether it is new to the broker, or why it may not be stored.
pub(crate) type Answers = Vec<Result<bool, Error>>;

/// The parts of a batch in which no key repeats.
#[derive(Debug)]
pub(crate) struct Waves<'a> {
    unsent: &'a [Message],
    answered: usize,
    /// The number of messages that the broker had already.
    pub(crate) duplicates: u64,
}

impl<'a> Waves<'a> {
    pub(crate) const fn new(messages: &'a [Message]) -> Self {
        Self { unsent: messages, answered: 0, duplicates: 0 }
    }

    /// Returns the messages that may be sent together now.
    pub(crate) fn next_wave(&mut self) -> Option<&'a [Message]> {
        let mut keys = HashSet::new();
        let is_first = |it: &&'a Message| it.key.as_ref().is_none_or(|key| keys.insert(key));
        let count = self.unsent.iter().take_while(is_first).count();
        self.unsent.split_off(..count).filter(|wave| !wave.is_empty())
    }

    /// Takes the answers to the last wave. Fails with the first error.
    pub(crate) fn record(&mut self, answers: Result<Answers, Error>) -> Result<(), Error> {
        let answers = answers.unwrap_or_else(|error| vec![Err(error)]);
        if let Some(error) = answers.iter().find_map(|answer| answer.as_ref().err()) {
            let stored = (self.answered..).zip(&answers).filter(|it| it.1.is_ok()).map(|it| it.0);
            return Err(error.clone().with_stored((0..self.answered).chain(stored).collect()));
        }
        self.answered += answers.len();
        self.duplicates += answers.iter().filter(|it| matches!(it, Ok(false))).count() as u64;
        Ok(())
    }
}
