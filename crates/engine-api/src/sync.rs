//! A mutex that a panic does not poison.
//!
//! The library and the engines run in the child of a fork, so they do not use `parking_lot`. That
//! has one table of waiters for the whole process, whose locks a child can inherit as held.

pub use std::sync::MutexGuard;
use std::sync::PoisonError;

/// Like the standard mutex, but a panic leaves the value usable.
#[derive(Debug, Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    /// Blocks until it has the value.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}
