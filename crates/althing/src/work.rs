//! The worker, which runs all work under a lease: messages, [tasks](crate::tasks), jobs and ticks.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! use althing::work::Worker;
//!
//! let mail = althing::Althing::in_memory().queue("mail");
//! let consumer = mail.consumer().start().await?;
//! let worker = Worker::new(8);
//! let running = tokio::spawn(worker.consume(consumer).run(async |attempt| {
//!     println!("sending {}", str::from_utf8(attempt.body())?);
//!     Ok(())
//! }));
//! worker.stop();
//! running.await.expect("a panic fails only its attempt")
//! # }
//! ```
//!
//! A source offers attempts, and stores how they end. The worker has the rules in between:
//!
//! ```text
//!       drain              stop              the grace ends, or `interrupt`
//! open -------> draining -------> stopping ---------------------------------> interrupted
//! ```
//!
//! Only an open worker starts attempts. An attempt is interrupted with its worker, at its time
//! limit, and when its lease is lost. It then has the cleanup time, and is cancelled after that.

pub use althing_work::work::{
    Attempt, Consuming, Ending, Failure, Interrupt, Slots, Worker, roster,
};

// Only Python needs these.
#[doc(hidden)]
pub use althing_work::work::{Outputs, Verdict};
