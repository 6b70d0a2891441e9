//! A link to a host that is ready, whatever its tasks are.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::sync::Mutex;

use crate::host::RunningTasks;
use crate::link::wire::{self, WireReader};
use crate::link::{Link, Stream, TASKS_MAX};
use crate::protocol::{AttemptError, HostCapacity, Notice};

pub(crate) struct HostContact {
    pub(crate) link: Link,
    pub(crate) tasks: Arc<RunningTasks>,
    control: Mutex<Stream>,
    has_crashed: Shared<BoxFuture<'static, bool>>,
}

impl HostContact {
    /// After the link has broken, `has_crashed` tells whether the host's process has died, which a
    /// task can cause, or only the way to it.
    pub(crate) fn new(
        link: Link,
        control: Stream,
        has_crashed: impl Future<Output = bool> + Send + 'static,
    ) -> Self {
        let has_crashed = has_crashed.boxed().shared();
        Self { link, tasks: Arc::default(), control: control.into(), has_crashed }
    }

    /// Reads the first notice of a host.
    pub(crate) async fn wait_until_ready(
        control: &mut impl WireReader,
    ) -> Result<HostCapacity, AttemptError> {
        match wire::receive(control).await? {
            Notice::Ready(ready) => {
                Ok(HostCapacity { tasks_max: ready.tasks_max.clamp(1, TASKS_MAX), ..ready })
            }
            Notice::Unfit(reason) => Err(AttemptError::OfMachine(reason)),
            Notice::Leaving | Notice::Stuck(_) => Err(AttemptError::Stopped),
        }
    }

    /// Resolves when the host takes no further task, with the reason. Fails if the link breaks.
    pub(crate) async fn wait_until_leaving(&self) -> io::Result<String> {
        let Notice::Stuck(reason) = wire::receive(&mut *self.control.lock().await).await? else {
            return Ok("its process was stopped".to_owned());
        };
        self.link.close();
        Ok(reason)
    }

    /// Gives up the link, on which a stream has broken.
    pub(crate) async fn close_and_check_crashed(&self) -> bool {
        self.link.close();
        self.has_crashed.clone().await
    }
}

/// Awaits `main`, and drives `side` meanwhile.
pub(crate) async fn with_background<T>(main: impl Future<Output = T>, side: impl Future) -> T {
    tokio::select! {
        result = main => result,
        never = side.then(|_| std::future::pending()) => never,
    }
}
