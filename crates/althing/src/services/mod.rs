//! Sagas and TCC transactions across HTTP services and [tasks](crate::tasks).
//!
//! A [`Coordinator`] calls the services until all branches are done or all are undone. It stores
//! its state as keys of an [`Althing`](crate::Althing) on any engine. Any number of coordinators
//! share the work through the engine's queues.
//!
//! - A **saga** is a list of steps, each with an action and a compensating `undo` call. The steps
//!   run in order. If a service refuses one, the steps are undone in reverse order.
//! - In **TCC** (try-confirm-cancel), the client registers each reservation with the coordinator
//!   and then makes it at the service. Finally it confirms or cancels all reservations.
//!
//! # The service protocol
//!
//! A call is a `POST` with the branch's JSON body and these headers:
//!
//! - `althing-transaction`: the transaction ID, the same in all its calls. For a saga, a dot and a
//!   random suffix follow, which distinguish sagas that reuse an ID.
//! - `althing-branch`: the index of the step or reservation.
//! - `althing-operation`: `do`, `undo`, `confirm` or `cancel`.
//!
//! The HTTP status is the response:
//!
//! | status | meaning |
//! |---|---|
//! | 200 to 299 | success; a JSON body is the result |
//! | 409 | refused permanently, with no effect (roll back first); valid only for `do` |
//! | any other, or no response | unknown; the call is retried |
//!
//! A task has the same headers. It refuses with [`Failure::reject`](crate::work::Failure::reject),
//! and gives its result to [`Attempt::set_result`](crate::work::Attempt::set_result).
//!
//! A call can therefore arrive twice. An `undo` or `cancel` can arrive before its action, or
//! without it. [`Barrier`](crate::transaction::Barrier) handles all three cases in the service's
//! database. In TCC, the reservation request must pass the barrier as `try`, with the transaction
//! ID and the branch number from [`Coordinator::reserve`]. Otherwise the barrier skips its
//! `confirm` or `cancel`.

mod address;
mod attempts;
mod batcher;
mod body;
mod branch;
mod census;
mod coordinator;
mod headers;
mod http;
mod listing;
mod machines;
mod pivot;
mod plan;
mod post;
mod record;
mod repair;
mod request;
mod serving;
mod starts;
mod state;
mod status;
mod store;
mod sweep;
mod task_call;
mod turn;
mod waiting;

#[doc(hidden)]
pub use address::without_secrets;
#[doc(hidden)]
pub use census::Census;
pub use coordinator::Coordinator;
#[doc(hidden)]
pub use headers::TRACE_HEADERS;
pub use plan::{Action, Plan};
pub use repair::{Intervention, Repair};
#[doc(hidden)]
pub use starts::{SentStarts, shown_body};
pub use state::{FailingCall, Operation, Reservation, Saga, Step, Transaction, Workflow};
pub use status::Status;

// A type alias would break `use Work::*`.
#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `Workflow`")]
pub use state::Workflow as Work;

use crate::{Error, ErrorKind};

/// The queue whose messages start sagas. Their bodies have the steps' headers, which are secret.
pub const STARTS_QUEUE: &str = "althing.saga-starts";
/// The queue through which the coordinators share their work.
pub const TURNS_QUEUE: &str = crate::tasks::step::TURNS_QUEUE;

/// Former name of [`FailingCall`].
#[deprecated(since = "0.2.0", note = "use `FailingCall`")]
pub type Trouble = FailingCall;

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

fn unknown_id(id: &str) -> Error {
    Error::new(ErrorKind::Input, format!("there is no transaction {id}"))
}

fn id_in_use(id: &str) -> Error {
    Error::new(ErrorKind::Busy, format!("a different transaction with the ID {id} already exists"))
}
