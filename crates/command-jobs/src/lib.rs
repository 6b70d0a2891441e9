//! The jobs of `althing run`: what the engine stores, and how an input becomes a command.
//!
//! This crate is an implementation detail of the command and the console.

#[doc(hidden)]
pub mod stored;
#[doc(hidden)]
pub mod template;

/// Why a command or an input is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invalid {
    /// What is wrong.
    pub message: String,
    /// What was found.
    pub cause: Option<String>,
    /// What to write instead.
    pub hint: Option<String>,
}

impl Invalid {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), cause: None, hint: None }
    }

    fn cause(self, cause: impl Into<String>) -> Self {
        Self { cause: Some(cause.into()), ..self }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}
