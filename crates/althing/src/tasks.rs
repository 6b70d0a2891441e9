//! Typed tasks: any process sends a value, and a [worker](crate::work) passes it to its handler.
//!
//! ```
//! use althing::tasks::Task;
//! use althing::work::{Failure, Worker};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct SendReceipt {
//!     order: u64,
//! }
//!
//! impl Task for SendReceipt {
//!     const NAME: &str = "shop.send_receipt";
//! }
//!
//! async fn send_receipt(task: SendReceipt, shop: String) -> Result<(), Failure> {
//!     println!("{shop} thanks you for order {}", task.order);
//!     Ok(())
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! let tasks = althing::Althing::in_memory().tasks("mail");
//! tasks.send(&SendReceipt { order: 17 }).await?;
//!
//! let handlers = tasks.handlers("The shop".to_owned()).on(send_receipt);
//! handlers.until_idle(std::time::Duration::ZERO).run(Worker::new(50)).await?;
//! assert_eq!(tasks.queue().counts().await?.done, 1);
//! # Ok(())
//! # }
//! ```
//!
//! [`Sending::submit`] keeps the state and the result of a task, and a [`Flow`] combines tasks.

pub use althing_tasks::tasks::{
    AttemptError, DeadTask, Flow, Handler, Handlers, Sending, State, Status, Step, Submitted, Task,
    Tasks,
};

// Only the command and Python need these.
#[doc(hidden)]
pub use althing_tasks::tasks::{Registry, binding, describe};
