//! Text from users, on its way from a file or to a terminal, a shell, JSON or an HTTP server.
//!
//! This crate is an implementation detail: programs depend on `althing`.

mod encoding;
#[cfg(feature = "output")]
mod escape;
#[cfg(feature = "output")]
mod host;
#[cfg(feature = "output")]
mod json;
pub mod pem;
#[cfg(feature = "quantities")]
pub mod quantities;
mod records;
mod units;

pub use encoding::{Decoded, MARK, has_mark, has_utf16_mark, read_decoded, read_text};
#[cfg(feature = "output")]
pub use escape::{escaped_json, is_unprintable, printable, printable_truncated, shell_quote};
#[cfg(feature = "output")]
pub use host::{host_name, is_addressed_to};
#[cfg(feature = "output")]
pub use json::{bytes_from_json, json_bytes};
pub use records::{RECORD_BYTES_MAX, Records, Separator};
pub use units::{format_duration, format_size};
