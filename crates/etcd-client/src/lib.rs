//! The etcd v3 client that the `althing` command and the `althing` library share.
//!
//! A [`Client`] holds the endpoints, the timeout and a [`Connector`], which does TLS and
//! authentication. There are three ways to send requests:
//!
//! - [`Client::call`] tries each endpoint once, on new connections. It suits a short-lived command.
//! - [`Connection::call`] reuses one connection, and fails over until the timeout expires. It suits
//!   a long-running program.
//! - [`Rotation`] connects to one endpoint at a time and leaves failover to its caller. It suits
//!   streams.
//!
//! A request that may have been executed is sent again only if its caller passes [`Retry::Safe`].
//!
//! An [`Error`] is data without a message: the command words it in terms of flags and exit codes,
//! the library in terms of URL options.

mod client;
mod connection;
mod connector;
mod error;
mod reports;
mod retry;
mod rotation;
mod status;
mod streams;
mod tls;

#[cfg(test)]
mod tests;

pub use client::Client;
pub use connection::{Connection, RuntimeAliveCheck};
pub use connector::{AuthToken, Channel, Connector, User};
pub use error::Error;
pub use reports::{member_list_rank, parse_alarm, reported_leader};
pub use retry::Retry;
pub use rotation::Rotation;
pub use status::{Reason, is_permanent_stream_error, server_message, status_cause};
pub use streams::{keep_alive_once, require_leader};
pub use tls::{Tls, TlsFault};

/// Maximum size of a response, in bytes. A larger range must be read in pages.
pub const RESPONSE_BYTES_MAX: usize = 512 << 20;
