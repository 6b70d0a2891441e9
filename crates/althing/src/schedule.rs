//! Schedules: any number of machines run one, and each tick runs on one of them.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! use althing::schedule::Cron;
//!
//! let althing = althing::Althing::connect("mem:").await?;
//! let report = althing.schedule("report", Cron::new("30 2 * * *")?.zone("Europe/Berlin")?);
//! # let stop = async {};
//! report.run_until(stop, async |tick| {
//!     println!("the report for {:?}, with token {}", tick.time, tick.token);
//!     Ok::<_, althing::Error>(())
//! }).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A process takes the schedule's lock for each tick, so runs do not overlap. It stores the tick in
//! a key by compare-and-set before the work starts, so no tick runs twice even if the lock is lost.

#[doc(hidden)]
pub use althing_work::schedule::SendHook;
pub use althing_work::schedule::{Cron, Missed, Schedule, Status, Tick};

// Only the command reads crontabs.
#[doc(hidden)]
pub use althing_work::schedule::crontab;
