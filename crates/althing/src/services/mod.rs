//! All or nothing across services that speak HTTP.
//!
//! A [`Coordinator`] calls them until all have done their part, or all have undone it. What it has
//! to remember it keeps as entries of an [`Althing`](crate::Althing), on whichever engine; so any
//! number of coordinators can stand by, and the next one goes on where the last one died.
//!
//! - A **saga** is a plan: steps, each with a call that does it and one that undoes it. They are
//!   done in their order; when one is refused, all are undone, the last one first.
//! - Under **TCC** a client reserves at each service by itself, having announced it here first;
//!   then it says whether all reservations are to be confirmed or cancelled.
//!
//! # What a service has to do
//!
//! A call is a `POST` with the JSON that was given for it and these headers: `althing-transaction`,
//! the name of the transaction, which is the same for all its calls, and for a saga a dot and a
//! number that no other saga of that name has; `althing-branch`, the number of the step or
//! reservation; and `althing-operation`, one of `do`, `undo`, `confirm` and `cancel`. The answer is
//! its status:
//!
//! | status | meaning |
//! |---|---|
//! | 200 to 299 | done |
//! | 409 | refused, for good, and nothing was done: roll back first; only `do` can be refused |
//! | anything else, or none | not known: the call comes again |
//!
//! So a call can come twice, an `undo` or `cancel` can come for what was never done, and it can
//! even overtake that. [`Barrier`](crate::transaction::Barrier) takes care of all three in a
//! service's own database. Under TCC what a client reserves enters there as `try`, with the name of
//! the transaction and the number that announcing it gave: without that there is nothing to confirm
//! or to cancel.

mod body;
mod coordinator;
mod document;
mod drive;

pub use coordinator::{Coordinator, Status};
pub use document::{Operation, Reservation, Saga, Step, Transaction, Trouble, Work};
