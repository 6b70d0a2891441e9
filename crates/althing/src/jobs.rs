//! Jobs: one function over many inputs, on many machines.
//!
//! A job is a [queue](crate::queue) of tasks and one key that describes it. Each input ends as
//! exactly one result, which the engine stores in the step that completes its task.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! use futures_util::{TryStreamExt as _, stream};
//!
//! let althing = althing::Althing::connect("mem:").await?;
//! let squares = althing.jobs::<u64, u64>("squares");
//! squares.submit(stream::iter(1..=100)).await?;
//! squares.worker().slots(8).run(async |task| Ok(task.input * task.input)).await?;
//! let add = async |sum, task: althing::jobs::Finished<u64, u64>| Ok(sum + task.into_output()?);
//! assert_eq!(squares.results().try_fold(0, add).await?, 338_350);
//! # Ok(())
//! # }
//! ```

pub use althing_work::jobs::{
    Attachment, Failed, Finished, Halt, HaltOn, Job, Limits, Options, Phase, Results, Slots,
    Status, Submitted, Task, Threshold, Worker, roster,
};

// Only the command and Python need these.
#[doc(hidden)]
pub use althing_work::jobs::{CONFLICT_HINT, Crashes, Gate, is_job_name, is_job_queue, watch_list};
