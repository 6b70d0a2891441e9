//! Pairs a response with the state that must be durable before it is sent.

/// A response that may be sent only after a state is durable.
///
/// Only [`written`](Self::written) returns the response. Calling it asserts that
/// [`state`](Self::state) is on disk.
#[derive(Clone, Debug)]
#[must_use = "persist the state, then send the response"]
pub struct PersistThenSend<S, A> {
    state: S,
    response: A,
}

impl<S, A> PersistThenSend<S, A> {
    /// Pairs a response with the state that it depends on.
    pub const fn new(state: S, response: A) -> Self {
        Self { state, response }
    }

    /// Returns the state to persist. It replaces the previously persisted state.
    pub const fn state(&self) -> &S {
        &self.state
    }

    /// Returns the response. Call this only after the state is durable.
    pub fn written(self) -> A {
        self.response
    }
}
