//! Sagas and TCC transactions across HTTP services and [tasks](crate::tasks).
//!
//! `althing::services` has the documentation for users.

mod address;
mod attempts;
mod bodies;
mod body;
mod branch;
mod callback;
mod census;
mod coordinator;
mod gate;
mod headers;
mod http;
mod keeper;
mod listing;
mod machines;
mod metrics;
mod migration;
mod parking;
mod peers;
mod pivot;
mod plan;
mod post;
mod proxy;
mod record;
mod repair;
mod request;
mod reservations;
mod secrets;
mod serving;
mod starts;
mod state;
mod status;
mod store;
mod sweep;
mod targets;
mod task_call;
mod turn;
mod waiting;
mod withdrawal;

#[doc(hidden)]
pub use address::{strip_address_prefix, without_secrets};
use althing_engine_api::{Error, ErrorKind};
pub use callback::Reply;
#[doc(hidden)]
pub use census::Census;
pub use coordinator::Coordinator;
#[doc(hidden)]
pub use headers::TRACE_HEADERS;
pub use plan::{Action, Plan};
pub use repair::{Intervention, Repair, Repaired};
#[doc(hidden)]
pub use secrets::entry_without_secrets;
#[doc(hidden)]
pub use starts::{SentStarts, shown_body};
pub use state::{FailingCall, Operation, Reservation, Saga, Step, Transaction, Workflow};
pub use status::{Awaited, Status, WaitingCall};
#[doc(hidden)]
pub use targets::Targets;

/// The queue whose messages start sagas. Their bodies have the steps' headers, which are secret.
pub const STARTS_QUEUE: &str = "althing.saga-starts";
/// The queue through which the coordinators share their work.
pub const TURNS_QUEUE: &str = crate::tasks::step::TURNS_QUEUE;

/// Validates an ID, which is used in HTTP headers and in rows of the services' databases.
fn check_id(id: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if (1..=64).contains(&id.len()) && id.bytes().all(is_plain) {
        return Ok(());
    }
    let message = format!("invalid transaction ID `{}`", id.escape_debug());
    let hint = "use 1 to 64 letters, digits, `_`, `.` and `-`";
    Err(Error::new(ErrorKind::Input, message).with_hint(hint))
}

fn unknown_transaction_error(id: &str) -> Error {
    Error::new(ErrorKind::Input, format!("there is no transaction {id}"))
}

fn id_in_use_error(id: &str) -> Error {
    Error::new(ErrorKind::Busy, format!("a different transaction with the ID {id} already exists"))
}
