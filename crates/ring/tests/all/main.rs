//! The tests of the ring through its public API.

mod algorithms;
mod circle;
mod examples;
mod formats;
mod hostile;
mod properties;
mod serde;
mod tower;
