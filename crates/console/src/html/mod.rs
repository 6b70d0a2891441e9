//! The parts of which pages are made.
//!
//! `maud` escapes every string, and `cargo xtask tidy` forbids the one way around that.

pub(crate) mod chart;
pub(crate) mod command;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod parts;
pub(crate) mod sign_in;
pub(crate) mod table;
