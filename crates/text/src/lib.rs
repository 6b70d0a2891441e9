//! Text from users, on its way to a terminal, a shell, JSON or an HTTP server.
//!
//! This crate is an implementation detail of the command and the console.

mod escape;
mod host;
mod json;

pub use escape::{escaped_json, is_unprintable, printable, printable_truncated, shell_quote};
pub use host::{host_name, is_addressed_to};
pub use json::{bytes_from_json, json_bytes};
