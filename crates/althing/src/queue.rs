//! Message queues: at-least-once delivery with leases, retries, dead letters and order by key.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! use althing::queue::Message;
//!
//! let althing = althing::Althing::connect("mem:").await?;
//! let mail = althing.queue("mail");
//! mail.send(Message::new("Welcome!").id("welcome-7").key("customer-7")).await?;
//!
//! let consumer = mail.consumer().attempts(3).start().await?;
//! let delivery = consumer.receive().await?;
//! assert_eq!(delivery.body(), b"Welcome!");
//! delivery.done().await?;
//! assert_eq!(mail.counts().await?.done, 1);
//! # Ok(())
//! # }
//! ```

#[doc(inline)]
pub use althing_engine_api::queue as engine;
pub use althing_tasks::tasks::Cause;
pub use althing_work::queue::{Consumer, ConsumerBuilder, Delivery, Queue, Sent, Settled};
pub use engine::{
    AttemptRecord, Control, Counts, Feature, Found, GroupName, Message, Peeked, Policy,
    QueueGuarantees, Record, Stage, State, Status, Totals,
};

// Only the command and the monitor need these.
#[doc(hidden)]
pub use althing_work::queue::{
    headline,
    telemetry::{note_scrape, wait_for_scrapes},
};

/// Fails for a queue in which sagas or jobs keep their work, so that no operator takes it unawares.
#[cfg(all(feature = "jobs", feature = "services"))]
#[doc(hidden)]
pub fn check_not_own(queue: &str) -> Result<(), crate::Error> {
    use crate::services::{STARTS_QUEUE, TURNS_QUEUE};

    let (owner, command) = match queue {
        STARTS_QUEUE | TURNS_QUEUE => ("sagas", "txn cancel"),
        _ if crate::jobs::is_job_queue(queue) => ("a job", "job cancel"),
        _ => return Ok(()),
    };
    let message = format!("`{queue}` is Althing's own queue, and has the work of {owner}");
    Err(crate::Error::new(crate::ErrorKind::Input, message)
        .with_hint(format!("use `althing {command}`, or give `althing queue` the option --force")))
}
