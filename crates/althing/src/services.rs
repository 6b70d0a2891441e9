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
//! - `idempotency-key`: these three, joined by `/`. It is also the ID of a task.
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

pub use althing_tasks::services::{
    Action, Awaited, Coordinator, FailingCall, Intervention, Operation, Plan, Repair, Repaired,
    Reply, Reservation, STARTS_QUEUE, Saga, Status, Step, TURNS_QUEUE, Transaction, WaitingCall,
    Workflow,
};

// Only the command and Python need these.
#[doc(hidden)]
pub use althing_tasks::services::{
    Census, SentStarts, TRACE_HEADERS, Targets, entry_without_secrets, shown_body,
    strip_address_prefix, without_secrets,
};
