//! The transactional outbox and inbox: a message takes effect once if its transaction commits.
//!
//! [`send`] writes a message into the table `althing_outbox`, in the application's own
//! transaction. A [`Relay`] moves it to a queue, at least once. The consumer records its ID in an
//! [`Inbox`], in the transaction that applies it, and skips an ID that is already there.
//!
//! [`Outbox::create_tables`] creates both tables. With `rusqlite`, use the functions whose names
//! end in `_blocking`.

pub use althing_engines::outbox::{Backlog, Dialect};
#[cfg(feature = "sqlite")]
pub use althing_transaction::outbox::send_blocking;
pub use althing_transaction::outbox::{Executor, Inbox, Outbox, Parameter, Relay, notify, send};
